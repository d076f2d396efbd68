from __future__ import annotations

import pytest

from kvorum.resolving import resolve


def test_ip_addresses_are_not_resolved() -> None:
    assert resolve("127.0.0.1", 2380) == "127.0.0.1:2380"
    assert resolve("::1", 2380) == "[::1]:2380"


def test_unknown_name_is_an_error() -> None:
    with pytest.raises(OSError, match=r".+"):
        resolve("nohost.invalid", 1)
