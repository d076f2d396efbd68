"""Thousands of clients that retry, through failures of three members."""
