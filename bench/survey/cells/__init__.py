"""The cells, in one module for each feature."""

from importlib import import_module
from pkgutil import iter_modules


def load_all() -> None:
    """Import each module, which registers its cells."""
    for module in iter_modules(__path__):
        import_module(f"{__name__}.{module.name}")
