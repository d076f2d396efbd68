"""Programs that take turns on the data directories of a cluster, killed under load."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import count

from kvorum.client import Client, ClientOptions
from kvorum.errors import WireError
from kvorum.proto.auth_pb2 import Permission
from tests.support.cluster import Cluster, command_of, start_cluster
from tests.support.robustness.worker import Worker
from tests.support.servers import free_port
from tests.support.stock import ALONE_FLAGS
from tests.support.waiting import async_wait_until, wait_until

FLAGS = ("--snapshot-count=50", "--strict-reconfig-check=false", "--bcrypt-cost=4")
PASSWORD = "secret"
PAUSE_S = 0.01
Fact = tuple[object, ...]


class Load(Worker):
    """Changes keys, leases, users, roles and learners, and remembers what was acknowledged."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self._endpoints = endpoints
        self._numbers = count(1)
        self._rounds: Counter[str] = Counter()
        self._failures: dict[str, str] = {}
        self._writers = (self._keys, self._leases, self._users, self._learners)
        self._learner_port = free_port()
        self._facts: dict[Fact, bool] = {}
        """Whether each holds. A fact is left out while a change of it is in doubt."""

    def client(self, *endpoints: str) -> Client:
        options = ClientOptions(timeout_s=2)
        return Client(endpoints or self._endpoints, user="root", password=PASSWORD, options=options)

    def wait_rounds(self, rounds: int = 3) -> None:
        """Wait until each kind of change has been acknowledged that many more times."""
        goal = {one.__name__: self._rounds[one.__name__] + rounds for one in self._writers}
        wait_until(lambda: self._rounds >= Counter(goal), lambda: (self._rounds, self._failures))

    def check(self) -> None:
        """Assert that all members have every acknowledged change and one hash; drop learners."""
        asyncio.run(self._check())

    def _run(self) -> None:
        asyncio.run(self._write())

    async def _write(self) -> None:
        async def attempt(write: Callable[[Client, int], Awaitable[None]]) -> None:
            try:
                await write(client, number)
                self._rounds[write.__name__] += 1
            except WireError as error:
                self._failures[write.__name__] = error.message
                await asyncio.sleep(PAUSE_S)

        async with self.client() as client:
            while not self._stop.is_set():
                number = next(self._numbers)
                await attempt(self._users)  # alone: it would fail the writes in flight on stock
                await asyncio.gather(*map(attempt, (self._keys, self._leases, self._learners)))

    async def _undo(self, fact: Fact, request: Awaitable[object]) -> None:
        self._facts.pop(fact, None)
        await request
        self._facts[fact] = False

    async def _put(self, client: Client, key: bytes, size: int, lease: int = 0) -> Fact:
        revision = (await client.kv.put(key, bytes(size), lease=lease)).header.revision
        self._facts[fact := ("key", key, size, revision, lease)] = True
        return fact

    async def _keys(self, client: Client, number: int) -> None:
        await self._put(client, b"kept/%d" % number, number * 997 % 20_000)
        fact = await self._put(client, key := b"deleted/%d" % number, 100)
        await self._undo(fact, client.kv.delete(key))
        if number % 10 == 0:
            await client.kv.compact(fact[3])

    async def _leases(self, client: Client, number: int) -> None:
        await client.leases.grant(3000, lease_id=number)
        self._facts["lease", number] = True
        fact = await self._put(client, b"leased/%d" % number, 10, number)
        if number % 2:
            del self._facts[fact]
            await self._undo(("lease", number), client.leases.revoke(number))
            self._facts[fact] = False

    async def _users(self, client: Client, number: int) -> None:
        name, auth = f"u{number}", client.auth
        await auth.role_add(name)
        await auth.role_grant_permission(name, Permission.READ, name.encode())
        self._facts["permission", name, name.encode()] = True
        await auth.user_add(name, PASSWORD)
        await auth.user_grant_role(name, name)
        self._facts[fact := ("role", name, name)] = True
        if number % 3:
            undo = auth.user_delete(name) if number % 3 == 1 else auth.user_revoke_role(name, name)
            await self._undo(fact, undo)

    async def _learners(self, client: Client, number: int) -> None:
        cluster = client.cluster
        if learners := [one.ID for one in (await cluster.member_list()).members if one.isLearner]:
            await self._undo(("learner", learners[0]), cluster.member_remove(learners[0]))
        else:
            # Stock derives the ID from the URL and the second, and rejects one that was removed.
            url = "http://127.1.{}.{}:{}".format(*divmod(number, 256), self._learner_port)
            added = await cluster.member_add([url], learner=True)
            self._facts["learner", added.member.ID] = True

    async def _check(self) -> None:
        for endpoint in self._endpoints:
            async with self.client(endpoint) as client:
                found = await _facts_of(client)
            wrong = {fact: holds for fact, holds in self._facts.items() if (fact in found) != holds}
            assert not wrong, (endpoint, wrong)

        async def have_one_hash() -> bool:
            hashes = [await client.maintenance.hash_kv(one) for one in self._endpoints]
            return len({(one.hash, one.compact_revision) for one in hashes}) == 1

        async with self.client() as client:
            await async_wait_until(have_one_hash, "the members differ")
            for one in (await client.cluster.member_list()).members:
                if one.isLearner:  # it never runs, which would freeze the cluster version
                    await self._undo(("learner", one.ID), client.cluster.member_remove(one.ID))


async def _facts_of(client: Client) -> set[Fact]:
    keys = await client.kv.get(b"\0", b"\0", timeout_s=30)  # first, because it is linearizable
    facts: set[Fact] = {
        ("key", kv.key, len(kv.value), kv.mod_revision, kv.lease) for kv in keys.kvs
    }
    facts |= {("lease", one.ID) for one in (await client.leases.list()).leases}
    members = (await client.cluster.member_list()).members
    facts |= {("learner", one.ID) for one in members if one.isLearner}
    for user in (await client.auth.user_list()).users:
        facts |= {("role", user, role) for role in (await client.auth.user_get(user)).roles}
    for role in (await client.auth.role_list()).roles:
        facts |= {("permission", role, one.key) for one in (await client.auth.role_get(role)).perm}
    return facts


@contextmanager
def loaded_cluster(
    kinds: Sequence[str], *flags: str, env: Mapping[str, str] | None = None
) -> Iterator[tuple[Cluster, Load]]:
    """Start a cluster with RBAC, and return it with a load that has not started."""

    async def enable_auth() -> None:
        async with Client(cluster.endpoints) as client:
            await client.auth.user_add("root", PASSWORD)
            await client.auth.role_add("root")
            await client.auth.user_grant_role("root", "root")
            await client.auth.enable()

    flags = (*FLAGS, *flags, *(ALONE_FLAGS if len(kinds) == 1 else ()))
    with start_cluster(kinds, flags=flags, env=env) as cluster:
        cluster.wait_version_everywhere(kinds[0][-3:])
        asyncio.run(enable_auth())
        yield cluster, Load(cluster.endpoints)


def take_turn(cluster: Cluster, load: Load, kind: str) -> None:
    """Kill one member after the other under load, and start `kind` on what each has left."""
    command, flags = command_of(kind)
    for index, member in enumerate(cluster.members):
        with load:
            load.wait_rounds()
            cluster.kill(index)
            kept = [flag for flag in member.extra_flags if "--emulated-version" not in flag]
            member.command, member.extra_flags = command, [*kept, *flags]
            cluster.kinds[index] = kind
            cluster.restart(index)
            load.wait_rounds(1)
    load.check()
    assert not any("database is damaged" in member.log_text() for member in cluster.members)
