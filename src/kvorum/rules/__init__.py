"""Maintenance rules, shared by the server and `kvorum`: cron and defrag expressions."""
