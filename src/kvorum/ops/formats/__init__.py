"""JSON, YAML and text, read and written without a change of their meaning."""
