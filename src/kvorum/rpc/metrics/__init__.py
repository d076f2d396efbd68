"""The content of `/metrics`: gRPC and process metrics, and the Prometheus text format."""
