"""Disaster recovery after the loss of quorum."""
