"""Wrong use of `kvorum member` ends with code 2 before anybody is asked."""

import pytest

from kvorum.cli.kvorum.program import run
from kvorum.cli.kvorum.reporting import Outcome

URL = "--peer-url=http://127.0.0.1:2380"


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (["add"], 'required flag(s) "peer-url" not set'),
        (["add", URL], "expected the new member's name"),
        (["add", "m4", "--peer-url=http://127.0.0.1:99999"], "between 1 and 65535"),
        (["add", "m4", URL, "--client-url=http://127.0.0.1:0"], "between 1 and 65535"),
        (["add", "a,b", URL], "invalid member name 'a,b'"),
        (["add", "m4", "--peer-url=127.0.0.1:2380"], "write http:// or https:// before 127"),
        (["add", "m4", URL, "--start=docker"], "--start must be one of command, systemd, pod"),
        (["add", "m4", URL, "--start-file=/nosuch/etcd.service"], "no such directory: /nosuch"),
        (["add", "m4", URL, "--output=xml"], "--output must be one of text, json"),
        (["replace", "m3", URL], 'required flag(s) "name" not set'),
        (["remove"], "expected one member: `kvorum member remove MEMBER`"),
        (["remove", "m1", "--cacert=/nosuch"], "/nosuch"),
        (["scale", "many"], "expected the number of members"),
        (["scale", "3", "m1", "m4=http://127.0.0.1:2380"], "cannot add and remove members at once"),
        (["list", "--nosuch"], "unknown flag: --nosuch\nRun 'kvorum member list --help'"),
        (["lst"], 'unknown command "lst" for "kvorum member"'),
    ],
)
def test_invalid_usage_exits_2(
    capfd: pytest.CaptureFixture[str], line: list[str], reason: str
) -> None:
    assert run(["member", *line]) == Outcome.WRONG_USE
    reported = capfd.readouterr()
    assert reason in reported.err
    assert not reported.out
