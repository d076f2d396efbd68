"""A member's request handlers, for clients and for peers."""
