"""What every operation has: errors, safety checks, waits, and counts in its messages."""
