"""The etcdctl commands."""
