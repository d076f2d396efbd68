"""Alias of `kvorum.logs.logger`, kept for compatibility."""

from kvorum.logs.logger import NO_LOG, Event, Level, Logger, Sink

__all__ = ["NO_LOG", "Event", "Level", "Logger", "Sink"]
