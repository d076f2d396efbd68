"""Pretends that an optional package is not installed."""

from types import LazyImportType, ModuleType

import pytest


def uninstall(monkeypatch: pytest.MonkeyPatch, user: ModuleType, name: str) -> None:
    """Make the lazy import of `name` in `user` fail, also if an earlier test has resolved it."""
    namespace = {"__name__": user.__name__}
    exec("lazy import not_installed", namespace)
    assert name in vars(user)
    assert type(namespace["not_installed"]) is LazyImportType
    monkeypatch.setitem(vars(user), name, namespace["not_installed"])
