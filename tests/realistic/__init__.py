"""Scenarios on `start_cluster(realistic=True)`, under steady writes, with stock as the control."""
