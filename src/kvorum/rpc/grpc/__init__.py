"""gRPC calls on HTTP/2 streams."""
