"""A lock or a leadership that ends before its release is reported."""

import pytest

from kvorum.client import Client, DeadlineExceededError, LockLostError


async def test_release_raises_once_if_the_key_is_gone(session, client: Client) -> None:
    lock = session.lock(b"job", raise_if_lost=True)
    hold = await lock.acquire()
    await client.kv.delete(lock.key)
    with pytest.raises(LockLostError):
        await hold.release()
    await hold.release()
    async with lock, lock:  # the next hold is intact
        pass


async def test_block_raises_if_the_lease_is_gone(session, client: Client) -> None:
    with pytest.raises(LockLostError):
        async with session.lock(b"job", raise_if_lost=True):
            await client.leases.revoke(session.lease_id)


async def test_loss_does_not_replace_the_exception_of_the_block(session, client: Client) -> None:
    with pytest.raises(KeyError):  # noqa: PT012 - the block is the subject
        async with session.lock(b"job", raise_if_lost=True) as lock:
            await client.kv.delete(lock.key)
            raise KeyError


async def test_loss_is_logged_by_default(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    async with client.session() as session:
        election = session.election(b"chief")
        async with session.lock(b"job"):
            hold = await election.campaign(b"a")
            await hold.resign()
        async with session.lock(b"job"):
            hold = await election.campaign(b"a")
            await client.leases.revoke(session.lease_id)
            await hold.resign()
    assert [text for name, _, text in caplog.record_tuples if name == "kvorum.client"] == [
        "the leadership of b'chief' was lost before resigning",
        "the lock b'job' was lost before its release",
    ]


async def test_request_timeout_is_not_taken_for_the_end_of_the_session(
    session, client: Client
) -> None:
    with pytest.raises(DeadlineExceededError):
        async with client.claims.of_lease(session.lease_id).while_alive():
            raise DeadlineExceededError
