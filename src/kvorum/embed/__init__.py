"""Run a member inside a Python program: `async with Member(Config(...))`."""

import sys

# Lazy, so that the package's helper modules load without the server.
lazy from kvorum.config.config import Config
lazy from kvorum.embed.member import Member

if sys.platform != "linux":
    raise ImportError(f"{__name__} needs Linux, and cannot run on {sys.platform}", name=__name__)

__all__ = ["Config", "Member"]
