"""`kvorum upgrade check` finds the settings of a 0.8.0 member that this release does not take."""

import sys
from pathlib import Path

import pytest

from tests.support.certificates import Certificates
from tests.support.ops_cli import FAILED, answer_of
from tests.support.programs import start_program
from tests.support.releases import RELEASES
from tests.support.servers import free_port, is_healthy
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended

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
