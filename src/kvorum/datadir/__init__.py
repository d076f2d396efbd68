"""Offline operations on data directories: adopt, convert, restore, verify, defragment, dump."""
