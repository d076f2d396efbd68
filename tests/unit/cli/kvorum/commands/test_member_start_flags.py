"""The flags with which a new member would not start."""

import pytest

from kvorum.cli.kvorum.commands.member.start_flags import check_start_flags
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import RefusedError
from kvorum.proto.versions import Version

KVORUM = "--emulated-version=3.5"
HTTPS = "--listen-client-urls=https://10.0.0.4:2379 --advertise-client-urls=https://m4:2379"


def check(words: str) -> None:
    check_start_flags("m4", words.split(), Version(3, 5), Checks(print))


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("--no-such-flag", "not defined: -no-such-flag"),
        ("--snapshot-count=many", 'invalid value "many"'),
        ("--pre-vote true", '"true" is not a valid flag'),
        ("--help", "print its help"),
        ("--version", "print its version"),
        ("--heartbeat-interval=900", "at least as 5 times"),
        ("--tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "greater than max version"),
        ("--feature-gates=InitialCorruptCheck=true", "3.5 has no --feature-gates"),
        ("--audit-log=/a", "if it is a Kvorum member, also pass --emulated-version"),
        (f"{KVORUM} --metrics=all", "unknown level of metrics"),
        (f"{KVORUM} {HTTPS} --cert-file=", "must be provided"),
        (f"{KVORUM} {HTTPS} --client-crl-file=/a", "no effect without a trusted CA"),
    ],
)
def test_flags_that_stop_the_member_are_refused(words: str, reason: str) -> None:
    with pytest.raises(RefusedError) as caught:
        check(words)
    assert reason in str(caught.value)


@pytest.mark.parametrize(
    "words",
    [
        "--enable-v2",  # only stock has that
        f"{HTTPS} --client-crl-file=/a",  # stock starts without the check
        f"{KVORUM} {HTTPS}",  # the operator is told to add the certificates
        f"{KVORUM} --audit-log=/on/another/machine",
        f"{KVORUM} --config-file=/on/another/machine",
    ],
)
def test_flags_that_may_work_pass(words: str) -> None:
    check(words)
