"""A sequential model of etcd, and the history of its states."""
