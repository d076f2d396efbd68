"""Splits the repetitions of a costly test between `make test` and the slow tests."""

from __future__ import annotations

from typing import Any

import pytest


def rounds(fast: int, full: int) -> pytest.MarkDecorator:
    """Run the test with `count=fast`, and as a slow test with `count=full`."""
    return pytest.mark.parametrize("count", [fast, *slow(full)])


def slow(*values: object) -> list[Any]:
    """Return parameters that are marked `slow`."""
    return [pytest.param(value, marks=pytest.mark.slow) for value in values]
