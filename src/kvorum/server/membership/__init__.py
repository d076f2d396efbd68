"""Cluster membership, leadership and the cluster version."""
