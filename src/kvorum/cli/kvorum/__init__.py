"""`kvorum`: the operations tool, for everything that etcd's own programs do not cover."""

from kvorum.cli.kvorum.program import main

__all__ = ["main"]
