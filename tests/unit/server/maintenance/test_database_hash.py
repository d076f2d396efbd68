"""Maintenance.Hash of a running member."""

import asyncio
import os

import pytest

from kvorum.errors import StatusError
from kvorum.storage.buckets import META
from tests.support.rows import hash_all
from tests.support.server.members import put, put_many


async def begin_hash(server):
    """Return a hash's task, once it has pinned its commit and before it has read all of it."""
    hashing = asyncio.ensure_future(server.api.hash_database())
    while server.state.backend.open_readers() == 1:  # polling by time would miss its few turns
        assert not hashing.done(), hashing.result()
        await asyncio.sleep(0)
    return hashing


async def test_hash_covers_uncommitted_rows(server):
    backend, ignored = server.state.backend, server.state.store.rules.hash_ignored_meta
    await put_many(server, 3000)
    backend.put(META, b"pending", b"not committed yet")
    assert await server.api.hash_database() == hash_all(backend, ignored)
    assert hash_all(backend, ignored) != hash_all(backend, frozenset())


async def test_hash_sees_no_commit_after_its_start(server):
    backend = server.state.backend
    await put_many(server, 3000)
    before = await server.api.hash_database()
    hashing = await begin_hash(server)
    for value in (b"1", b"2", b"3"):  # the third would reuse the pages
        backend.put(META, b"later", value)
        backend.commit()
    assert await hashing == before != await server.api.hash_database()


async def test_callers_share_one_hash_that_starts_after_their_call(server):
    first = await begin_hash(server)
    server.state.backend.put(META, b"later", b"")
    later = await asyncio.gather(*(server.api.hash_database() for _ in range(8)))
    assert sum(server.counters.hash_s.counts) == 2
    assert set(later) == {await server.api.hash_database()} != {await first}


async def test_cancelled_hash_releases_its_commit(server):
    hashing = await begin_hash(server)
    hashing.cancel()
    await asyncio.wait([hashing])
    assert hashing.cancelled()
    assert server.state.backend.open_readers() == 1
    assert await server.api.hash_database()


async def test_hash_of_damaged_page_fails_and_member_serves_on(server):
    backend = server.state.backend
    await server.api.hash_database()
    view = backend.open_view()
    offset, fd = view.meta.root * view.meta.page_size, os.open(backend.path, os.O_RDWR)
    view.release()
    header = os.pread(fd, 8, offset)
    os.pwrite(fd, bytes(8), offset)
    with pytest.raises(StatusError, match="database is damaged"):
        await server.api.hash_database()
    assert server.maintenance.damage.is_known
    os.pwrite(fd, header, offset)
    os.close(fd)
    assert backend.open_readers() == 1
    assert await put(server, b"k")
