"""The server's configuration: `Config`, flags, the YAML file and validation."""
