"""HTTP endpoints of the client and metrics ports: health probes, metrics, debugging."""
