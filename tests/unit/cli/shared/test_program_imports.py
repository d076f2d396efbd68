"""Commands import only what they need, since imports dominate a short run."""

import pytest

from tests.support.programs import run_python

# What Python itself has imported before the first line of ours is not counted.
CODE = """
import sys
before = set(sys.modules)
from importlib import import_module
PRELUDE
try:
    import_module("kvorum.cli.PROGRAM").main()
finally:
    print(*sorted(set(sys.modules) - before), file=sys.stderr)
"""


def imported_by(program: str, *words: str, prelude: str = "") -> set[str]:
    """The modules that a command which succeeds has imported when it ends."""
    done = run_python("-c", CODE.replace("PROGRAM", program).replace("PRELUDE", prelude), *words)
    assert done.returncode == 0, done.stderr
    return set(done.stderr.split())


@pytest.mark.parametrize("program", ["etcdctl", "etcdutl", "kvorum"])
def test_version_imports_next_to_nothing(program: str) -> None:
    imported = imported_by(program, "version")
    assert "kvorum.cli.shared.program" in imported
    costly = {"asyncio", "dataclasses", "google", "grpc", "inspect", "json", "logging", "typing"}
    assert not imported & costly
    ours = {name for name in imported if name.startswith("kvorum.")}
    assert not {name for name in ours if name.startswith(("kvorum.client", "kvorum.proto"))}
