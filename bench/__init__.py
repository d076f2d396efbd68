"""Kvorum beside stock etcd 3.5, in one run. How to use it: README.md."""
