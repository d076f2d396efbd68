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
    code = CODE.replace("PROGRAM", program).replace("PRELUDE", prelude)
    done = run_python("-c", code, *words, errors="replace")  # the output may be binary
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


@pytest.mark.parametrize("line", ["--help", "keys", "upgrade --help", "__complete r"])
def test_list_of_commands_loads_none_of_them(line: str) -> None:
    imported = imported_by("kvorum", *line.split())
    assert not {name for name in imported if name.startswith(("kvorum.ops", "asyncio"))}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "unused"),
    [
        ("deploy alerts.yaml", "kvorum.client"),
        ("pki init --dir=DIR", "kvorum.client"),
        ("backup --list --store=DIR", "kvorum.ops.backup.service.service"),
        ("defrag --help", "kvorum.datadir"),
        ("doctor --help", "kvorum.ops.doctor.directory"),
        ("keys tree --help", "kvorum.ops.backup.stores.store"),
        ("member add --help", "kvorum.datadir"),
        ("upgrade check --help", "kvorum.peer.transport"),
    ],
)
def test_command_loads_only_what_it_runs(line: str, unused: str, tmp_path) -> None:
    assert unused not in imported_by("kvorum", *line.replace("DIR", str(tmp_path)).split())
