"""The client's RPC layer: endpoints, channels, deadlines, auth tokens and retries."""
