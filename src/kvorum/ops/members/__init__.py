"""Membership changes: add, remove, replace and scale."""
