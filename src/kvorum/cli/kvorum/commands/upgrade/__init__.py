"""`kvorum upgrade` and `kvorum migrate`."""
