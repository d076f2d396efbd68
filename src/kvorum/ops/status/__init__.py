"""How a command reaches a running cluster, and what the members report.

Start at `cluster_status`.
"""
