"""Shell completion: the candidates and the scripts."""

import os
import pty
import shutil
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest

from kvorum.cli.etcdctl.root import ROOT as ETCDCTL
from kvorum.cli.etcdutl.root import ROOT as ETCDUTL
from kvorum.cli.kvorum.root import ROOT as KVORUM
from kvorum.cli.shared.cobra import Group
from kvorum.cli.shared.completion import candidates
from tests.support.cases import for_each
from tests.support.programs import run_program, run_python
from tests.support.servers import server_environment
from tests.support.waiting import wait_until


def words(root: Group, line: str) -> list[str]:
    return [word for word, _ in candidates(root, line).rows]


@for_each(
    ("line", "expected"),
    [
        ("etcdutl sn", ["snapshot"]),
        ("etcdutl snapshot ", ["restore", "status"]),
        ("etcdutl -w json snapshot st", ["status"]),
        ("etcdutl --data-dir d snapshot re", ["restore"]),
        ("etcdutl snapshot restore --initial-cluster-", ["--initial-cluster-token"]),
        ("etcdutl snapshot restore f --wa", ["--wal-dir"]),
        ("etcdutl -w ", ["fields", "json", "protobuf", "simple", "table"]),
        ("etcdutl --write-out t", ["table"]),
        ("etcdutl --write-out=t", ["--write-out=table"]),
        ("etcdutl migrate --force=", ["--force=true", "--force=false"]),
        ("etcdutl migrate --format e", ["etcd"]),
        ("etcdutl completion ", ["bash", "zsh", "fish", "powershell"]),
        ("etcdutl completion bash ", []),
        ("etcdutl help snap", ["snapshot"]),
        ("etcdutl nosuch ", []),
        ("etcdutl defrag -- ", []),
        ("etcdutl snapshot status --nosuch=x", []),
        ("/usr/bin/etcdutl ver", ["verify", "version"]),
        ("etcdutl 'sn", ["snapshot"]),
    ],
)
def test_commands_flags_and_values_are_offered(line: str, expected: list[str]) -> None:
    assert words(ETCDUTL, line) == expected


@for_each(
    ("line", "expected"),
    [
        ("etcdutl snapshot status ", True),
        ("etcdutl snapshot status some", True),
        ("etcdutl snapshot status a ", False),
        ("etcdutl inspect bucket f ", False),
        ("etcdutl defrag --data-dir ", True),
        ("etcdutl defrag --data-dir=x", True),
        ("etcdutl --data-dir ", True),  # a flag of a command that is still to come
        ("etcdutl snapshot restore --name ", False),
        ("etcdutl snapshot ", False),
    ],
)
def test_files_are_offered_for_path_arguments(line: str, expected: bool) -> None:
    assert candidates(ETCDUTL, line).files is expected


def test_etcdctl_completes_too() -> None:
    assert words(ETCDCTL, "etcdctl --endpoints a,b lease g") == ["grant"]
    assert words(ETCDCTL, "etcdctl get k --sort") == ["--sort-by"]
    assert "--cacert" in words(ETCDCTL, "etcdctl get --c")
    assert words(ETCDCTL, "etcdctl endpoint status --cl") == ["--cluster"]
    assert candidates(ETCDCTL, "etcdctl --cacert ").files


def test_repeatable_argument_is_offered_again() -> None:
    assert words(KVORUM, "kvorum pki rotate-ca r") == ["renew"]
    for line in ("pki rotate-ca renew a.crt ", "pki show ", "pki show a.crt b.crt "):
        assert candidates(KVORUM, f"kvorum {line}").files


def test_completions_have_descriptions() -> None:
    offer = dict(candidates(ETCDUTL, "etcdutl ").rows)
    assert (
        offer["verify"]
        == "Verify the integrity and consistency of a stopped member's data directory"
    )
    assert dict(candidates(ETCDUTL, "etcdutl verify --h").rows)["--help"] == "show this help"


def test_hidden_commands_are_not_offered() -> None:
    assert "save" not in words(ETCDUTL, "etcdutl snapshot ")


def run(program: str, *line: str) -> subprocess.CompletedProcess[str]:
    return run_python("-m", f"kvorum.cli.{program}", *line)


def test_complete_command_prints_candidates() -> None:
    done = run("etcdutl", "__complete", "etcdutl snapshot st")
    assert done.stdout.splitlines() == [
        "status\tShow the hash, revision, key count and size of a snapshot file",
        ":none",
    ]


@for_each("program", ["etcdutl", "etcdctl"])
@for_each("shell", ["bash", "zsh", "fish", "powershell"])
def test_script_names_its_program(program: str, shell: str) -> None:
    script = run(program, "completion", shell).stdout
    assert f"# Completion of {program} for" in script
    assert "__complete" in script
    assert "PROGRAM" not in script


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
@pytest.mark.integration
def test_script_has_valid_syntax(shell: str) -> None:
    if shutil.which(shell) is None:
        pytest.skip(f"no {shell} here")
    done = run_program(shell, "-n", input=run("etcdutl", "completion", shell).stdout)
    assert (done.returncode, done.stderr) == (0, "")


def test_unknown_shell_is_rejected() -> None:
    done = run("etcdutl", "completion", "tcsh")
    assert done.returncode == 1
    assert done.stderr == (
        'Error: unknown shell "tcsh", expected one of: bash, zsh, fish, powershell\n'
    )


class Terminal:
    """A bash at a terminal, where the tab key is pressed."""

    def __init__(self, directory: Path) -> None:
        program = directory / "etcdutl"
        program.write_text(f'#!/bin/sh\nexec {sys.executable} -m kvorum.cli.etcdutl "$@"\n')
        program.chmod(0o755)
        environment = server_environment({"PS1": "", "TERM": "dumb", "INPUTRC": "/dev/null"})
        environment["PATH"] = f"{directory}:{environment.get('PATH', os.defpath)}"
        self._master, slave = pty.openpty()
        self._process = subprocess.Popen(
            ["bash", "--norc", "--noprofile", "-i"],
            stdin=slave,
            stdout=slave,
            stderr=slave,
            cwd=directory,
            env=environment,
            start_new_session=True,
        )
        os.close(slave)
        os.set_blocking(self._master, False)
        self.send('source <(etcdutl completion bash); bind "set bell-style none"; echo re""ady\n')
        self.expect("ready")

    def send(self, text: str) -> None:
        os.write(self._master, text.encode())

    def expect(self, text: str) -> None:
        seen = bytearray()

        def has_arrived() -> bool:
            with suppress(BlockingIOError):
                seen.extend(os.read(self._master, 65536))
            return text.encode() in seen

        wait_until(has_arrived, lambda: f"{text!r} is not in {seen!r}")

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        os.close(self._master)


@pytest.mark.skipif(shutil.which("bash") is None, reason="no bash here")
@pytest.mark.integration
def test_bash_completes_commands_flags_values_and_files(tmp_path: Path) -> None:
    (tmp_path / "backup file.db").touch()
    with closing(Terminal(tmp_path)) as terminal:
        for typed, completed in (
            ("etcdutl snap", "etcdutl snapshot "),
            ("etcdutl snapshot restore --initial-cluster-t", "--initial-cluster-token "),
            ("etcdutl --write-out=ta", "etcdutl --write-out=table "),
            ("etcdutl snapshot status back", "backup\\ file.db "),
            ("etcdutl --data-dir=back", "--data-dir=backup\\ file.db "),
        ):
            terminal.send(f"{typed}\t")
            terminal.expect(completed)
            terminal.send("\x15")  # clear the line
