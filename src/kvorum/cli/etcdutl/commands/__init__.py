"""The etcdutl commands."""
