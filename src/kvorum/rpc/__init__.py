"""The listeners, and what they serve: gRPC, the JSON gateway and the HTTP endpoints."""
