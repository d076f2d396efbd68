"""etcdctl as a process, without any server."""

import os
import subprocess
import sys

import pytest

from tests.support.cases import for_each
from tests.support.programs import run_program, run_python
from tests.unit.cli.etcdutl.runs import closed_pipe, run_into


def etcdctl(*words: str, **env: str) -> subprocess.CompletedProcess[str]:
    return run_python("-m", "kvorum.cli.etcdctl", *words, stdin=subprocess.DEVNULL, env=env)


def test_version_prints_emulated_version() -> None:
    result = etcdctl("version")
    assert result.stdout == "etcdctl version: 3.6.18\nAPI version: 3.6\n"


@for_each(
    "words",
    [
        [],
        ["--help"],
        ["help"],
        ["help", "lease", "grant"],
        ["lease"],
        ["lease", "nosuch"],
        ["get", "-h"],
        ["watch", "-i", "--help"],
    ],
)
def test_help_exits_0(words: list[str]) -> None:
    result = etcdctl(*words)
    assert result.returncode == 0
    assert result.stdout.startswith("Usage: etcdctl")
    assert "--endpoints" in result.stdout
    assert result.stderr == ""


def test_help_of_a_command_names_its_own_flags_first() -> None:
    text = etcdctl("get", "--help").stdout
    assert text.startswith("Usage: etcdctl get [flags] KEY [RANGE_END]\n")
    assert text.index("--keys-only") < text.index("Global options:") < text.index("--endpoints")


def test_help_of_etcdctl_lists_every_command() -> None:
    text = etcdctl().stdout
    for name in ("put", "lease keep-alive", "endpoint hashkv", "member list", "watch"):
        assert f"  {name} " in text


def test_help_for_unknown_command_lists_all() -> None:
    result = etcdctl("help", "nosuch")
    assert result.stderr == "Unknown help topic [`nosuch`]\n"
    assert result.stdout.startswith("Usage: etcdctl [flags] COMMAND\n")


@pytest.mark.parametrize("version", ["2", "4", "x"])
def test_v2_api_is_rejected(version: str) -> None:
    result = etcdctl("get", "k", ETCDCTL_API=version)
    assert (result.returncode, result.stderr) == (1, f"unsupported API version: {version}\n")


def test_missing_password_is_prompted_for() -> None:
    result = etcdctl("--endpoints=127.0.0.1:1", "--command-timeout=1ms", "--user=u", "get", "k")
    assert result.stdout == "Password: \n"


def test_closed_pipe_exits_quietly() -> None:
    with closed_pipe() as pipe:
        assert run_into(pipe, sys.executable, "-m", "kvorum.cli.etcdctl", "help") == (-13, "")


def test_unwritable_output_is_an_error() -> None:
    with open("/dev/full", "wb") as full:
        outcome = run_into(full, sys.executable, "-m", "kvorum.cli.etcdctl", "version")
    assert outcome == (6, "Error: write /dev/stdout: no space left on device\n")


def test_closed_standard_streams_are_tolerated() -> None:
    command = f"{sys.executable} -m kvorum.cli.etcdctl"
    for line, code in (("version >&-", 0), ("put k <&-", 128), ("txn --nosuch 2>&-", 1)):
        result = run_program("sh", "-c", f"{command} {line}", text=False)
        assert (result.returncode, b"Traceback" in result.stderr) == (code, False), line


def test_help_and_version_do_not_import_grpc() -> None:
    program = (
        "import sys\n"
        "from kvorum.cli.etcdctl.program import run\n"
        "run(sys.argv[1:])\n"
        "sys.exit('grpc' in sys.modules)"
    )
    for words in (["version"], ["--help"], ["nosuch"]):
        result = run_python("-c", program, *words, text=False)
        assert result.returncode == 0


def test_debug_prints_settings() -> None:
    result = etcdctl("--endpoints=127.0.0.1:1", "--command-timeout=1ms", "get", "k", "--debug")
    lines = result.stderr.splitlines()[:18]
    assert lines == sorted(lines)
    assert "ETCDCTL_ENDPOINTS=[127.0.0.1:1]" in lines
    assert "ETCDCTL_COMMAND_TIMEOUT=1ms" in lines
    assert "ETCDCTL_HEX=false" in lines


def test_unusual_locale_preserves_arguments() -> None:
    result = run_python(
        "-m", "kvorum.cli.etcdctl", os.fsdecode(b"caf\xc3\xa9\xff"), env={"LC_ALL": "C"}, text=False
    )
    assert b'unknown command "caf\xc3\xa9\xff" for "etcdctl"' in result.stderr
