"""Benchmarks of Kvorum beside stock etcd. README.md says how to run them."""
