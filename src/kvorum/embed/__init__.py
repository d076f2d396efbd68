"""Run a member inside a Python program: `async with Member(Config(...))`."""

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from kvorum.config.config import Config
    from kvorum.embed.member import Member

if sys.platform != "linux":
    raise ImportError(f"{__name__} needs Linux, and cannot run on {sys.platform}", name=__name__)

__all__ = ["Config", "Member"]

_PLACES = {"Config": "kvorum.config.config", "Member": "kvorum.embed.member"}


def __getattr__(name: str) -> Any:
    """Import lazily, so that the package's helper modules load without the server."""
    if name not in _PLACES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_PLACES[name]), name)
