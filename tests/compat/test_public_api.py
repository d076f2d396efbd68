"""Nothing public is removed: Python names and arguments, flags, routes and metrics."""

from __future__ import annotations

from unittest.mock import create_autospec

import pytest
from tools.public_api import find_breaks, list_python_names, parse_interface

from kvorum.client import KeepAlive, Session
from kvorum.embed import Config
from tests.compat.releases import ROOT, TODAY, Release

TOOL = ROOT / "tools" / "public_api.py"


def test_recorded_interface_is_still_there() -> None:
    TODAY.python(TOOL)


def test_python_names_of_last_release_are_still_there(last_release: Release) -> None:
    """This holds even if a line is deleted from the recorded list."""
    released = parse_interface(last_release.python(TOOL, "--python"))
    assert "python kvorum.client.Client.kv.put" in released
    assert released["call kvorum.client.Client.kv.put"]
    assert find_breaks(released, dict(list_python_names())) == []


def test_server_version_is_an_alias_of_version() -> None:
    config = Config(emulated_version="3.5")
    assert config.server_version == config.version


@pytest.mark.parametrize(
    ("recorded", "current", "expected"),
    [
        ("grpc /a/B", "grpc /a/B\ngrpc /a/C", []),
        ("grpc /a/B\ngrpc /a/C", "grpc /a/B", ["grpc /a/C is gone"]),
        ("metric m: gauge", "metric m: gauge label", []),
        ("metric m: gauge label", "metric m: gauge", ["metric m: label is gone"]),
        ("command a b: --x", "command a: --x\ncommand a b", []),
        ("command a: --x", "command a\ncommand a b: --x", ["command a: --x is gone"]),
        ("call f: plain", "call f: plain", []),
        ("call f: coroutine", "call f: plain", ["call f: coroutine has become plain"]),
        ("call f: plain", "call f: generator", ["call f: plain has become generator"]),
        ("python f: a * b", "python f: a= c= b= * d=", []),
        ("python f: a b=", "python f: a", ["python f: argument b is gone"]),
        ("python f: a b=", "python f: a c= b=", ["python f: argument b has moved"]),
        ("python f: a b=", "python f: a * b=", ["python f: argument b has moved"]),
        ("python f: a=", "python f: a", ["python f: argument a has become required"]),
        ("python f: a", "python f: a * b", ["python f: argument b has become required"]),
    ],
)
def test_comparison_accepts_additions_and_reports_breaks(
    recorded: str, current: str, expected: list[str]
) -> None:
    assert find_breaks(parse_interface(recorded), parse_interface(current)) == expected


@pytest.mark.parametrize("kind", [KeepAlive, Session])
async def test_old_method_name_can_be_mocked(kind: type) -> None:
    await create_autospec(kind, instance=True).wait_over()
