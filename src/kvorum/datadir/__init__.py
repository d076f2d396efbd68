"""Offline operations on data directories: import, export, restore, verify, defragment and dump."""
