"""`kvorum upgrade check` finds the settings of a 0.8.0 member that this release does not take."""

import sys
from pathlib import Path

import pytest

from tests.support.calls import Calls
from tests.support.certificates import Certificates
from tests.support.network.hosts import NOT_HERE
from tests.support.ops_cli import FAILED, answer_of, kvorum
from tests.support.params import extended
from tests.support.programs import run_program, start_program
from tests.support.releases import LAST_WITH_LMDB, RELEASES, TODAY, Release
from tests.support.servers import free_port, is_healthy
from tests.support.waiting import wait_until

WITH_ALIASES = RELEASES[8]
SETTINGS = """
--data-dir={data} --listen-peer-urls=http://127.0.0.1:{peer}
--listen-client-urls=http://127.0.0.1:{port} --advertise-client-urls=http://127.0.0.1:{port}
--initial-cluster-token=own-{port}
"""
"""With the default token, another test's member could have the same IDs."""
FILE = "".join(f"{flag[2:].replace('=', ': ')}\n" for flag in SETTINGS.split())
OPEN_PEER_PORT = """
--listen-peer-urls=https://127.0.0.1:{peer} --peer-cert-file={cert} --peer-key-file={key}
--peer-cert-allowed-cn=member
"""


@pytest.mark.parametrize(
    ("line", "text", "named", "blocks"),
    [
        (f"{SETTINGS} --frontend-workers=2", "", "not defined: -frontend-workers", True),
        (SETTINGS + OPEN_PEER_PORT, "", "--peer-cert-allowed-cn has no effect", True),
        (
            "ETCD_FRONTEND_WORKERS=2",
            f"{FILE}leave-format: etcd",
            'ignores ETCD_FRONTEND_WORKERS, "leave-format" in',
            False,
        ),
    ],
    ids=["deleted flag", "ignored check", "deleted variable and key"],
)
def test_check_at_the_same_etcd_version_reports_a_setting(
    line: str, text: str, named: str, blocks: bool, tmp_path: Path
) -> None:
    port, pair = free_port(), Certificates(tmp_path).server
    values = {"data": tmp_path / "data", "port": port, "peer": free_port(), **pair._asdict()}
    words = line.format(**values).split()
    flags = [word for word in words if word.startswith("-")]
    variables = dict(word.split("=") for word in words if word not in flags)
    if text:
        (tmp_path / "etcd.yml").write_text(text.format(**values))
        flags.append("--config-file=etcd.yml")
    variables |= WITH_ALIASES.extract().variables
    command, log = [sys.executable, "-m", "kvorum.cli.etcd", *flags], tmp_path / "log"
    with start_program(*command, log=log, cwd=tmp_path, env=variables):
        wait_until(lambda: is_healthy(port), log.read_text)
        check = "upgrade", "check", f"--endpoints=127.0.0.1:{port}", "--to=3.6"
        findings = answer_of(*check, code=FAILED if blocks else 0)["findings"]
    assert [one["blocks"] for one in findings if named in one["problem"]] == [blocks], findings


@pytest.mark.parametrize(
    ("release", "size", "warns"),
    [
        (LAST_WITH_LMDB, "8m", True),
        extended(LAST_WITH_LMDB, "64m", False),
        extended(TODAY, "8m", False),
    ],
)
def test_check_and_doctor_warn_of_too_little_space_for_the_conversion(
    release: Release, size: str, warns: bool, tmp_path: Path
) -> None:
    (data := tmp_path / "data").mkdir()
    script = f'mount -t tmpfs -o size={size} none {data} && exec "$@"'
    small_disk = ["unshare", "--mount", "sh", "-c", script, "sh"]
    if run_program(*small_disk, "true").returncode:
        pytest.skip(NOT_HERE)
    port, log = free_port(), tmp_path / "log"
    flags = SETTINGS.format(data=data, port=port, peer=free_port()).split()
    command = [*small_disk, sys.executable, "-m", "kvorum.cli.etcd", f"--wal-dir={tmp_path}/wal"]
    variables = {} if release is TODAY else release.extract().variables
    with start_program(*command, *flags, log=log, env=variables):
        wait_until(lambda: is_healthy(port), log.read_text)
        for words in (("upgrade", "check", "--to=3.6"), ("doctor", "--sample-time=0")):
            done = kvorum(*words, f"--endpoints=127.0.0.1:{port}")
            assert (done.returncode, "converts its database" in done.stdout) == (0, warns), done


@pytest.mark.extended
def test_upgrade_adds_up_the_space_of_its_snapshot_and_the_conversion(tmp_path: Path) -> None:
    (data := tmp_path / "data").mkdir()
    if run_program("unshare", "--mount", "true").returncode:
        pytest.skip(NOT_HERE)
    script = f'mount -t tmpfs -o size=28m none {data} && exec "$@"'
    port, log = free_port(), tmp_path / "log"
    flags = SETTINGS.format(data=data, port=port, peer=free_port()).split()
    command = ["unshare", "--mount", "sh", "-c", script, "sh", sys.executable, "-m"]
    command += ["kvorum.cli.etcd", f"--wal-dir={tmp_path}/wal", "--emulated-version=3.5", *flags]
    with start_program(*command, log=log, env=LAST_WITH_LMDB.extract().variables) as member:
        wait_until(lambda: is_healthy(port), log.read_text)
        with Calls(f"127.0.0.1:{port}") as calls:
            for number in range(4):
                calls.put(b"%d" % number, bytes(1 << 20))
        words = (
            "upgrade",
            "run",
            "--to=3.6",
            "--local",
            "--dry-run",
            f"--endpoints=127.0.0.1:{port}",
        )
        same_disk = f"--backup=/proc/{member.pid}/root{data}/backup.db"
        wait_until(lambda: "for --backup and" in kvorum(*words, same_disk).stderr)
        assert "disk space" not in kvorum(*words, f"--backup={tmp_path}/backup.db").stderr
