"""Verification of running members: against each other, and against an earlier state."""
