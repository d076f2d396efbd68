"""The preflight checks and the order of an upgrade."""

from collections.abc import Sequence

import pytest

from kvorum.config.deprecated import DEPRECATED
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.upgrade.preflight import check_upgrade, members_to_upgrade, next_version
from kvorum.proto.rpc_pb2 import DowngradeInfo
from kvorum.proto.versions import parse_version
from tests.unit.ops.test_doctor_checks import member

STOCK, KVORUM = ("/usr/bin/etcd", "--name=m1"), ("python3", "/usr/bin/etcd")


def cluster(*versions: str, downgrade_to: str = "") -> ClusterView:
    """Members m1, m2, … of these versions; m1 leads."""
    info = DowngradeInfo(enabled=bool(downgrade_to), targetVersion=downgrade_to)
    members = tuple(member(number, version) for number, version in enumerate(versions, start=1))
    for one in members:
        one.status.downgradeInfo.CopyFrom(info)
    return ClusterView(id=9, members=members, leader_id=1, revision=1)


def blocks(view: ClusterView, to: str, words: Sequence[str] = STOCK) -> list[str]:
    """The problems that are in the way."""
    lines = {one.id: words for one in view.members}
    return [one.problem for one in check_upgrade(view, parse_version(to), lines) if one.blocks]


def test_upgrade_order_puts_leader_last_and_skips_upgraded_members() -> None:
    view = cluster("3.5.26", "3.6.1", "3.5.26")
    assert next_version(view) == (3, 6, 0)
    assert [one.label for one in members_to_upgrade(view, next_version(view))] == ["m3", "m1"]
    assert next_version(cluster("3.5.26")) == (3, 6, 0)


def test_old_stock_patch_blocks_upgrade() -> None:
    too_old = "it runs 3.5.25, which cannot be safely upgraded to 3.6"
    assert blocks(cluster("3.5.26", "3.5.25", "3.5.26"), "3.6") == [too_old]
    assert blocks(cluster("3.5.1"), "3.6", KVORUM) == []
    assert blocks(cluster("3.6.10"), "3.7") == [
        "it runs 3.6.10, which cannot be safely upgraded to 3.7"
    ]


def test_removed_flags_are_reported_in_any_spelling() -> None:
    words = ("/usr/bin/etcd", "-enable-v2", "--proxy=off", "--name", "proxy-read-timeout")
    assert blocks(cluster("3.5.26"), "3.6", words) == [
        "3.6 does not start with --enable-v2",
        "3.6 does not start with --proxy",
    ]


def test_flags_removed_in_3_7_are_reported() -> None:
    flags = sorted(f"--{name}" for name, text in DEPRECATED.items() if "3.7" in text)
    assert flags
    found = blocks(cluster("3.6.11"), "3.7", [*STOCK, *flags, "--max-snapshots=5"])
    assert found == [f"3.7 does not start with {flag}" for flag in flags]
    assert blocks(cluster("3.6.0"), "3.7", [*KVORUM, *flags]) == []


def test_rollback_needs_unfinished_upgrade_or_enabled_downgrade() -> None:
    beyond = ["the cluster version is already above 3.5"]
    assert blocks(cluster("3.6.1", "3.5.26"), "3.5") == []
    assert blocks(cluster("3.6.1", "3.6.1"), "3.5") == beyond
    assert blocks(cluster("3.6.1", "3.6.1", downgrade_to="3.5.0"), "3.5") == []


def test_member_without_version_is_an_error() -> None:
    silent = MemberView(1, "m1", (), (), is_learner=False)
    with pytest.raises(OperationError, match="no member reports its version"):
        next_version(ClusterView(id=9, members=(silent,), leader_id=0, revision=0))


def test_unknown_version_blocks() -> None:
    unknown = ["this release of Kvorum does not know 3.8"]
    assert blocks(cluster("3.7.0"), "3.8", KVORUM) == unknown
    assert blocks(cluster("3.8.0", "3.7.0"), "3.7") == unknown


@pytest.mark.parametrize(
    ("version", "flags", "named"),
    [
        ("3.4.23", ["--logger=capnslog"], ["--logger=capnslog"]),
        ("3.4.23", ["-logger", "capnslog", "--logger", "zap"], []),
        ("3.4.23", ["--log-output=stderr"], ["--log-output"]),
        ("3.5.26", ["--v2-deprecation", "not-yet"], ["--v2-deprecation=not-yet"]),
        ("3.5.26", ["--v2-deprecation=write-only"], []),
    ],
)
def test_flag_value_unknown_to_target_blocks(
    version: str, flags: list[str], named: list[str]
) -> None:
    view = cluster(version)
    to = next_version(view).short
    assert blocks(view, to, [*STOCK, *flags]) == [
        f"{to} does not start with {one}" for one in named
    ]
