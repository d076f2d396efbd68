"""TLS with the verification rules of Go, certificate reloading, and a small CA."""
