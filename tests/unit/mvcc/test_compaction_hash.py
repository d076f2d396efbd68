"""Hashes that compactions make: alike on members that made the same compactions."""

import pytest

from kvorum.mvcc.compaction_hash import HASHES_KEPT
from kvorum.mvcc.hashing import HashKV
from kvorum.mvcc.version_compat import V3_3
from kvorum.storage.buckets import KEY
from tests.support.mvcc.stores import Client, finished, open_client
from tests.unit.mvcc.test_hashing import crc


def compacted(client: Client, revision: int) -> int:
    """The hash that a compaction there makes."""
    client.compact(revision)
    made = client.store.compaction_hashes.at(revision)
    return made.value


def crc_of(rows: list[tuple[bytes, bytes]]) -> int:
    return crc(KEY.name, *(key + value for key, value in rows))


def write(client: Client, count: int = 9) -> None:
    client.put(b"kz", b"once")
    for number in range(count):
        client.put(b"k%d" % (number % 3), b"v%d" % number)


def test_first_compaction_hash_covers_all_rows(client: Client) -> None:
    write(client)
    rows = [row for row in client.rows() if int.from_bytes(row[0][:8], "big") <= 7]
    assert compacted(client, 7) == crc_of(rows)


def test_next_compaction_hash_covers_new_and_kept_rows(
    client: Client,
) -> None:
    write(client)
    compacted(client, 5)
    rows = client.rows()
    kept = {row.mod_revision for row in client.range(b"k", b"l", revision=8).kvs}
    expected = [
        row
        for row in rows
        if 5 < int.from_bytes(row[0][:8], "big") <= 8 or int.from_bytes(row[0][:8], "big") in kept
    ]
    assert compacted(client, 8) == crc_of(expected)


def test_compaction_hash_ignores_progress_of_previous_compaction() -> None:
    """A member that has not removed the rows of the last compaction yet hashes as one that has."""
    values = []
    for finish_first in (True, False):
        with open_client() as client:
            write(client)
            client.store.compact(5)
            if finish_first:
                client.finish_compactions()
            client.store.compact(8)
            client.finish_compactions()
            made = client.store.compaction_hashes.at(8)
            assert made.compact_revision == 5
            values.append(made.value)
    assert values[0] == values[1]


def test_corrupt_row_changes_compaction_hash() -> None:
    values = []
    for damage in (False, True):
        with open_client() as client:
            write(client)
            if damage:
                row, value = client.rows()[0]
                client.backend.put(KEY, row, value + b"x")
            values.append(compacted(client, 7))
    assert values[0] != values[1]


def test_last_ten_compaction_hashes_are_kept(client: Client) -> None:
    write(client, 40)
    for revision in range(3, 3 + HASHES_KEPT + 2):
        compacted(client, revision)
    hashes = client.store.compaction_hashes
    assert [one.revision for one in hashes.newest_first()] == list(range(14, 4, -1))
    assert hashes.at(4) is None


def test_older_versions_hash_compactions_only_on_request() -> None:
    with open_client(rules=V3_3) as client:
        write(client)
        client.compact(7)
        assert client.store.compaction_hashes.newest_first() == []


def test_interrupted_compaction_has_no_hash(client: Client) -> None:
    """A part of its rows is gone: nobody else could have the same hash."""
    write(client)
    client.store.compact(7)
    client.restart()
    client.finish_compactions()
    assert client.store.compaction_hashes.newest_first() == []


@pytest.mark.parametrize("revision", [4, 8])
def test_first_compaction_hash_equals_hash_kv(client: Client, revision: int) -> None:
    write(client)
    job = finished(HashKV(client.store, revision))
    assert compacted(client, revision) == job.result()


def emptied(client: Client) -> None:
    """Revisions 2 to 5, behind which no key is alive, then a later life of enough keys for the
    index to let go of the earlier ones."""
    client.put(b"a")
    client.put(b"b")
    client.delete(b"a")
    client.delete(b"b")
    for number in range(3000):
        client.put(b"n%04d" % number)


def test_later_compaction_does_not_change_earlier_hash() -> None:
    values = []
    for together in (True, False):
        with open_client(rules=V3_3) as client:
            client.store.compaction_hashes.enabled = True
            emptied(client)
            client.compact(3)
            client.store.compact(5)
            if not together:
                client.finish_compactions()
            client.store.compact(3000)
            client.finish_compactions()
            made = client.store.compaction_hashes.at(5)
            values.append(made.value)
    assert values[0] == values[1]


def test_compaction_does_not_change_running_hash_kv() -> None:
    values = []
    for meanwhile in (True, False):
        with open_client(rules=V3_3) as client:
            emptied(client)
            client.compact(4)
            job = HashKV(client.store, 5)
            if meanwhile:
                client.store.compact(3000)
            finished(job)
            values.append((job.result(), job.compact_revision))
    assert values[0] == values[1]


def test_replaced_store_voids_running_hash(client: Client) -> None:
    write(client)
    job = HashKV(client.store)
    assert not job.is_void
    client.store.reload(client.backend)
    assert job.is_void
    job.close()


def test_replaced_store_ends_its_compactions(client: Client) -> None:
    """Who waits for the rows to be gone would wait for ever."""
    write(client)
    told: list[bool] = []
    compaction = client.store.compact(5)
    compaction.on_done = lambda: told.append(True)
    client.store.reload(client.backend)
    assert compaction.done
    assert told == [True]
