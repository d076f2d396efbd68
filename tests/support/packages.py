"""Packages of the set `interop` (pyproject.toml), which `make interop` installs."""

import importlib.util

import pytest


def needs(*modules: str) -> pytest.MarkDecorator:
    """A mark: the tests are skipped, and say what to do, where one of `modules` is not there."""
    missing = [name for name in modules if importlib.util.find_spec(name) is None]
    reason = f"not installed: {', '.join(missing)} (run `make interop` or `make emulators`)"
    return pytest.mark.skipif(bool(missing), reason=reason)
