"""Verification of a running cluster: its members against each other, and against an earlier state."""
