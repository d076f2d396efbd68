"""Nothing public is removed by accident: Python names and arguments, flags, routes and metrics."""

import pytest
from tools.public_api import find_breaks, parse_interface

from tests.support.releases import ROOT, TODAY

TOOL = ROOT / "tools" / "public_api.py"


def test_recorded_interface_is_still_there() -> None:
    TODAY.python(TOOL)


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
