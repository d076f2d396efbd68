"""The structured server log and its outputs, and the audit log file."""
