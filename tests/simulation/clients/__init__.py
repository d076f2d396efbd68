"""The workload: what clients, applications and operators send."""
