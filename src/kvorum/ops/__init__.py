"""Cluster operations: backup and restore, maintenance, membership, upgrades and diagnostics."""
