"""A member's metrics: every value has a family, and is what happened."""

import asyncio
from collections.abc import Mapping
from pathlib import Path

import kvorum
from kvorum.base.histogram import Histogram
from kvorum.proto.rpc_pb2 import CompactionRequest, DeleteRangeRequest, LeaseGrantRequest
from kvorum.server.interfaces.metrics import Kind
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.metrics.families import ABSENT, MEMBER_FAMILIES
from kvorum.server.server import EtcdServer
from tests.support.server.members import DEADLINE_S, ask, put, running
from tests.support.waiting import async_wait_until

FAMILIES = {family.name: family for family in MEMBER_FAMILIES}


def test_families_have_unique_names_and_sorted_labels() -> None:
    assert len(FAMILIES) == len(MEMBER_FAMILIES)
    for family in MEMBER_FAMILIES:
        assert list(family.labels) == sorted(family.labels), family.name
        assert bool(family.bounds) == (family.kind is Kind.HISTOGRAM), family.name


def source_except(*names: str) -> str:
    paths = Path(kvorum.__path__[0]).rglob("*.py")
    return "".join(path.read_text() for path in paths if not any(map(path.match, names)))


async def test_every_family_has_a_source(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        fed = {*server.api.metrics(), *(family.name for family in ABSENT)}
    source = source_except("metrics/families.py")  # of the peer network, TLS and the others
    assert [name for name in FAMILIES.keys() - fed if f'"{name}"' not in source] == []


def test_every_counter_is_updated() -> None:
    source = source_except("metrics/counters.py", "api/metrics.py")
    unused = {name for name in MemberCounters.__slots__ if f".{name}" not in source}
    assert unused == {"last_leader", "leader_changes"}, "`note_leader` updates these two"


async def test_every_value_fits_its_family(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        await put(server, b"k")
        values = server.api.metrics()
    for name, value in values.items():
        family = FAMILIES[name]
        rows = value if isinstance(value, Mapping) else {(): value}
        for labels, one in rows.items():
            assert len(labels) == len(family.labels), name
            assert isinstance(one, Histogram) == (family.kind is Kind.HISTOGRAM), name
            if isinstance(one, Histogram):
                assert one.bounds == family.bounds, name


async def test_metrics_reflect_requests(server: EtcdServer) -> None:
    api = server.api
    start = server.api.metrics()
    await put(server, b"k", b"12345")
    await put(server, b"k", b"12345")
    await ask(api.delete_range, DeleteRangeRequest(key=b"k"))
    await api.lease_grant(LeaseGrantRequest(TTL=60))
    await ask(api.compact, CompactionRequest(revision=4, physical=True))
    values = server.api.metrics()

    assert values["etcd_mvcc_put_total"] == 2
    assert values["etcd_debugging_mvcc_total_put_size_in_bytes"] == 12
    assert values["etcd_mvcc_delete_total"] == 1
    assert values["etcd_debugging_mvcc_current_revision"] == 4
    assert values["etcd_debugging_mvcc_compact_revision"] == 4
    assert values["etcd_debugging_mvcc_keys_total"] == 0
    assert values["etcd_debugging_lease_granted_total"] == 1
    assert values["etcd_server_has_leader"] == values["etcd_server_is_leader"] == 1
    assert values["etcd_server_leader_changes_seen_total"] == 1
    assert values["etcd_server_proposals_pending"] == 0
    applied = "etcd_server_proposals_applied_total"
    assert values[applied] == start[applied] + 5
    puts = values["etcd_server_apply_duration_seconds"]["Put", "true", "v3"]
    assert puts.cumulative()[-1] == 2
    assert values["etcd_debugging_lease_ttl_total"].sum == 60
    total = values["etcd_debugging_mvcc_db_compaction_total_duration_milliseconds"]
    assert total.cumulative()[-1] == 1


async def test_rejected_request_is_not_counted_as_success(server: EtcdServer) -> None:
    api = server.api
    await asyncio.wait_for(api.lease_grant(LeaseGrantRequest(ID=1, TTL=60)), DEADLINE_S)
    again = api.lease_grant(LeaseGrantRequest(ID=1, TTL=60))
    await asyncio.wait((again,))
    assert again.exception() is not None
    applied = server.api.metrics()["etcd_server_apply_duration_seconds"]
    assert applied["LeaseGrant", "true", "v3"].cumulative()[-1] == 1
    assert applied["LeaseGrant", "false", "v3"].cumulative()[-1] == 1


async def test_disk_writes_are_timed(tmp_path: Path) -> None:
    async with running(tmp_path, unsafe_no_fsync=False) as server:
        await put(server, b"k")
        await async_wait_until(lambda: sum(server.state.backend.metrics.commits_s.counts) > 0)
        values = server.api.metrics()
        for name in (
            "etcd_disk_wal_fsync_duration_seconds",
            "etcd_disk_wal_write_duration_seconds",
            "etcd_disk_backend_commit_duration_seconds",
        ):
            assert values[name].cumulative()[-1] > 0, name
        assert values["etcd_disk_wal_write_bytes_total"] > 0
        assert values["etcd_mvcc_db_open_read_transactions"] == 1


async def test_extra_sources_add_values(server: EtcdServer) -> None:
    server.counters.sources.append(lambda: {"etcd_network_peer_sent_bytes_total": {("1a",): 7}})
    assert server.api.metrics()["etcd_network_peer_sent_bytes_total"] == {("1a",): 7}


def test_same_leader_after_none_is_not_counted_as_change() -> None:
    counters = MemberCounters()
    for leader in (0, 1, 0, 2, 2):
        counters.note_leader(leader)
    assert counters.leader_changes == 2


async def test_completed_snapshot_is_timed(server: EtcdServer) -> None:
    source = await server.api.snapshot()
    while await source.read():
        pass
    await source.close()
    given_up = await server.api.snapshot()
    await given_up.close()
    times = server.api.metrics()["etcd_disk_backend_snapshot_duration_seconds"]
    assert times.cumulative()[-1] == 1
