"""A member's Prometheus metrics and slow-request log."""
