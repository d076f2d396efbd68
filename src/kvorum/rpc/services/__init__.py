"""The gRPC services: adapters between wire messages and the server's interfaces."""
