"""A cluster of processes on this machine, for development and tests."""
