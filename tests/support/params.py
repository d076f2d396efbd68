"""Test parameters that belong to a higher tier than their test (tests/support/tiers.py)."""

from typing import Any

import pytest

from tests.support.tiers import PARAMETER_TIERS, STOCK_TIERS


def extended(*values: object, id: str | None = None) -> Any:
    """A costly repetition of a case that a lower tier runs."""
    return pytest.param(*values, id=id, marks=pytest.mark.extended)


def stock_versions(*versions: str) -> list[Any]:
    """Minor versions such as "3.4", each in its tier. Without 3.6, 3.5 is the reference."""
    tiers = PARAMETER_TIERS if "3.6" in versions else STOCK_TIERS
    return [
        pytest.param(version, id=f"stock{version}", marks=getattr(pytest.mark, tiers[version]))
        for version in versions
    ]
