"""Optional packages: skips the tests that need one, or pretends that one is missing."""

import importlib.util
from types import LazyImportType, ModuleType

import pytest


def needs(*modules: str) -> pytest.MarkDecorator:
    """A mark: the tests are skipped, and say what to do, where one of `modules` is not there."""
    missing = [name for name in modules if importlib.util.find_spec(name) is None]
    reason = f"not installed: {', '.join(missing)} (run `make interop` or `make emulators`)"
    return pytest.mark.skipif(bool(missing), reason=reason)


def uninstall(monkeypatch: pytest.MonkeyPatch, user: ModuleType, name: str) -> None:
    """Make the lazy import of `name` in `user` fail, also if an earlier test has resolved it."""
    namespace = {"__name__": user.__name__}
    exec("lazy import not_installed", namespace)
    assert name in vars(user)
    assert type(namespace["not_installed"]) is LazyImportType
    monkeypatch.setitem(vars(user), name, namespace["not_installed"])
