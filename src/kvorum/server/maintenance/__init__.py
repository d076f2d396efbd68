"""What a member does by itself at intervals: compactions, checks, ends of leases."""
