"""Disaster recovery: `kvorum restore` and `kvorum recover-quorum`."""
