"""Splits the repetitions of a costly test between `make test`, CI and `make test-all`."""

from typing import Any

import pytest


def rounds(fast: int, full: int) -> pytest.MarkDecorator:
    """Run the test with `count=fast`, and in the extended tier with `count=full`."""
    return pytest.mark.parametrize("count", [fast, *extended(full)])


def slow(*values: object) -> list[Any]:
    """Return parameters that are marked `slow`."""
    return [pytest.param(value, marks=pytest.mark.slow) for value in values]


def extended(*values: object) -> list[Any]:
    """Return parameters that run in the extended tier."""
    return [pytest.param(value, marks=pytest.mark.extended) for value in values]
