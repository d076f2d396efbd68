"""Watches: event delivery to synced watchers, and catch-up for unsynced ones."""
