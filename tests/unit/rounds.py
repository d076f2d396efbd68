"""Splits the repetitions of a costly test between the fast and the integration tier."""

from __future__ import annotations

from typing import Any

import pytest


def rounds(fast: int, full: int) -> pytest.MarkDecorator:
    """Run the test with `count=fast`, and in the integration tier with `count=full`."""
    return pytest.mark.parametrize("count", [fast, *integration(full)])


def integration(*values: object) -> list[Any]:
    """Return parameters that run in the integration tier."""
    return [pytest.param(value, marks=pytest.mark.integration) for value in values]
