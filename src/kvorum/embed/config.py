"""Alias of `kvorum.config.config`, kept for compatibility. Prefer `kvorum.embed.Config`."""

from kvorum.config.config import Config

__all__ = ["Config"]
