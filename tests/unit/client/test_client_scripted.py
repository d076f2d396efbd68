"""Each gRPC code, each etcd error, a stall and a close, at each step of each operation.

A case either returns the right result or raises the error that `expected` states. The fast tier
draws a sample by the seed, and the extended tier runs all cases.
"""

import asyncio
import itertools
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any

import pytest

from kvorum import AsyncEtcd, LockLostError, errors
from kvorum.client import (
    Client,
    ClientOptions,
    ConnectionLostError,
    DeadlineExceededError,
    Election,
    pages,
    prefix_range,
)
from kvorum.client.calls import methods
from kvorum.errors import Code, StatusError, WireError, status_of
from tests.support.client.fakes import Proxy, serving
from tests.support.seeds import SEED
from tests.support.servers import Server, start_server
from tests.unit.client.conftest import Clock
from tests.unit.client.scripted import (
    CLOSE,
    END,
    SERVER_STREAMS,
    STALL,
    Fault,
    ScriptedMember,
    Step,
)

PATIENCE_S, TIMEOUT_S, TTL_S, NEVER_S = 100, 1000, 90_000, 1e9
OPTIONS = ClientOptions(
    timeout_s=TIMEOUT_S,
    read_attempt_s=PATIENCE_S,
    dial_timeout_s=TIMEOUT_S,
    keepalive_time_s=NEVER_S,
    watch_progress_interval_s=NEVER_S,
    retry_delay_s=0.001,
    retry_delay_s_max=0.001,
)
HANG_S = 60
STREAMED = ("Snapshot", "RangeStream")

NOT_PRIMARY = StatusError(Code.UNKNOWN, "not a primary lessor")
FAULTS: list[Fault] = [
    *(STALL, CLOSE, END, NOT_PRIMARY),
    *(StatusError(code, "scripted") for code in Code if code),
    *(kind() for kind in errors._BY_STATUS.values()),
]

# What a fault says, and for each kind of step what the client must get over.
UNAPPLIED, UNCERTAIN, TRANSIENT, FINAL = "unapplied", "uncertain", "transient", "final"
NOTHING: set[str] = set()
WRITE = {UNAPPLIED}
READ = {UNAPPLIED, UNCERTAIN}
STREAM = {UNAPPLIED, UNCERTAIN, TRANSIENT}
ALWAYS = {UNAPPLIED, UNCERTAIN, TRANSIENT, FINAL}


def meaning(fault: Fault, step: Step) -> str:
    if isinstance(fault, str):
        return UNCERTAIN
    is_transient = isinstance(
        fault,
        errors.TooManyRequestsError | errors.UnhealthyClusterError | errors.LongReadRefusedError,
    )
    if is_transient or fault is NOT_PRIMARY:
        return TRANSIENT
    if status_of(fault) in (Code.CANCELLED, Code.DEADLINE_EXCEEDED, Code.INTERNAL):
        return TRANSIENT
    if isinstance(fault, errors.UnavailableError):
        return UNCERTAIN if fault.maybe_done else UNAPPLIED
    if isinstance(fault, StatusError):
        by_code = {Code.UNAVAILABLE: UNCERTAIN, Code.RESOURCE_EXHAUSTED: TRANSIENT}
        return by_code.get(fault.status, FINAL)
    if isinstance(fault, errors.InvalidAuthTokenError | errors.AuthOldRevisionError):
        return UNAPPLIED
    # With a client certificate, a call without a token is denied.
    lacks_token = errors.UserEmptyError | errors.PermissionDeniedError
    needs_no_token = isinstance(fault, errors.AuthNotEnabledError | lacks_token)
    return UNAPPLIED if step.rpc == "Authenticate" and needs_no_token else FINAL


@dataclass
class Scene:
    """The client under test, one that has no faults, and a prefix that no other case uses."""

    etcd: AsyncEtcd[bytes]
    direct: Client
    name: bytes
    member: ScriptedMember

    async def keys(self) -> list[bytes]:
        return [kv.key for kv in (await self.direct.kv.get(*prefix_range(self.name))).kvs]

    async def until(self, rpc: str, check: Callable[[], object] = object) -> None:
        """Wait until a response of `rpc` is on its way, unless `check` raises."""
        while not any(step[:2] == (rpc, True) for step in self.member.steps):
            check()
            await asyncio.sleep(0.001)


@dataclass
class Operation:
    """`survives` is by RPC, or by RPC and number. `handles` has the exceptions to it."""

    run: Callable[[Scene], Awaitable[None]]
    survives: dict[Any, set[str]]
    handles: dict[tuple[Any, type], type | None] = field(default_factory=dict)
    is_relayed: bool = True

    def policy(self, step: Step) -> set[str]:
        if step.rpc in STREAMED and step.number:
            return NOTHING  # the caller has part of the result
        return self.survives.get((step.rpc, step.number)) or self.survives[step.rpc]

    def expected(self, step: Step, fault: Fault) -> type | None:
        """Return the class of the error that the operation must raise, if any."""
        for where in ((step.rpc, step.number), step.rpc):
            if (where, type(fault)) in self.handles:
                return self.handles[where, type(fault)]
        if fault in (STALL, END) and step.rpc in STREAMED:  # too costly to start twice
            return DeadlineExceededError if fault == STALL else ConnectionLostError
        if meaning(fault, step) in self.policy(step):
            return None
        if isinstance(fault, str):
            return DeadlineExceededError if fault == STALL else ConnectionLostError
        if status_of(fault) is Code.DEADLINE_EXCEEDED:
            return DeadlineExceededError
        if not isinstance(fault, StatusError):
            return type(fault)
        by_meaning = {UNCERTAIN: ConnectionLostError, TRANSIENT: errors.TransientStatusError}
        return by_meaning.get(meaning(fault, step), StatusError)


async def list_pages(scene: Scene) -> None:
    written = {scene.name + b"%d" % number: b"v" for number in range(3)}
    for key in written:
        await scene.direct.kv.put(key, b"v")
    assert await scene.etcd.get_prefix(scene.name) == written


async def delete(scene: Scene) -> None:
    """Not as a Txn, which a full etcd 3.5.1 rejects."""
    for key in (scene.name, scene.name + b"/"):
        await scene.direct.kv.put(key)
    assert await scene.etcd.delete(scene.name)
    assert await scene.etcd.delete_prefix(scene.name) == 1


async def keep_alive(scene: Scene) -> None:
    ids = [(await scene.direct.leases.grant(TTL_S)).ID for _ in range(2)]
    kept = [scene.etcd.client.leases.keep_alive(lease_id) for lease_id in ids]
    assert [(await anext(one)).TTL for one in kept] == [TTL_S, TTL_S]


async def keep_alive_once(scene: Scene) -> None:
    lease_id = (await scene.direct.leases.grant(TTL_S)).ID
    assert (await scene.etcd.client.leases.keep_alive_once(lease_id)).TTL == TTL_S


async def lease(scene: Scene) -> None:
    async with scene.etcd.lease(TTL_S) as held:
        await scene.direct.kv.put(scene.name, lease=held.id)
        assert held.is_alive
    await assert_revoked(scene)


async def assert_revoked(scene: Scene) -> None:
    script = scene.member.script
    was_lied_to = script is not None and isinstance(script[1], errors.LeaseNotFoundError)
    assert was_lied_to or not await scene.keys()


async def watch(scene: Scene) -> None:
    async with scene.etcd.watch(scene.name) as events:
        for _ in range(2):
            revision = (await scene.direct.kv.put(scene.name)).header.revision
            assert (await anext(events)).revision == revision


async def cache(scene: Scene) -> None:
    await scene.direct.kv.put(scene.name, b"1")
    async with scene.etcd.cache(scene.name) as copy:
        assert copy.snapshot() == {scene.name: b"1"}
        await scene.until("Watch", copy.snapshot)
        await scene.direct.kv.put(scene.name, b"2")
        while copy[scene.name] != b"2":  # noqa: ASYNC110
            await asyncio.sleep(0.001)


async def after_a_holder(scene: Scene, acquire: Callable[[], Awaitable[Any]]) -> None:
    """Acquire and release while another holds the lock, who leaves once it is being watched."""
    holder = scene.name + b"/0"
    await scene.direct.kv.put(holder, lease=(await scene.direct.leases.grant(TTL_S)).ID)

    async def leave() -> None:
        await scene.until("Watch")
        await scene.direct.kv.delete(holder)

    leaving = asyncio.create_task(leave())
    try:
        hold = await acquire()
    except WireError:
        assert set(await scene.keys()) <= {holder}
        raise
    finally:
        leaving.cancel()
    assert len(keys := await scene.keys()) == 1
    assert keys != [holder]
    await hold.release()


async def lock(scene: Scene) -> None:
    lock = scene.etcd.lock(scene.name, ttl_s=TTL_S)
    await after_a_holder(scene, lock.acquire)
    await assert_revoked(scene)


async def election(scene: Scene) -> None:
    async with scene.etcd.election(scene.name, b"1", ttl_s=TTL_S) as leadership:
        await leadership.proclaim(b"2")
        assert (await scene.direct.kv.get(*prefix_range(scene.name))).kvs[0].value == b"2"
    await assert_revoked(scene)


async def mutex(scene: Scene) -> None:
    async with scene.etcd.client.session(ttl_s=TTL_S) as session:
        mutex = session.lock(scene.name, raise_if_lost=True)
        await after_a_holder(scene, mutex.acquire)
        assert not await scene.keys()


async def observe(scene: Scene) -> None:
    key, lease = scene.name + b"/0", (await scene.direct.leases.grant(TTL_S)).ID
    await scene.direct.kv.put(key, b"1", lease=lease)
    async with aclosing(Election(scene.etcd.client, 1, scene.name).observe()) as leaders:
        assert (await anext(leaders)).kvs[0].value == b"1"
        await scene.direct.kv.put(key, b"2", lease=lease)
        assert (await anext(leaders)).kvs[0].value == b"2"


def one_call(method: methods.Method[Any, Any]) -> Operation:
    async def call(scene: Scene) -> None:
        transport = scene.etcd.client.transport
        if method in SERVER_STREAMS:
            stream, response = await transport.server_stream(
                method, method.request(), timeout_s=TIMEOUT_S
            )
            assert await stream.receive() == response
            assert await stream.next() is None
        else:
            response = await transport.unary(method, method.request(), timeout_s=TIMEOUT_S)
        assert response == method.response()

    policy = READ if method.is_read or method.is_repeatable else WRITE
    survives = {method.path.rpartition("/")[2]: policy, "Authenticate": READ}
    return Operation(call, survives, is_relayed=False)


LEASES = {"LeaseKeepAlive": ALWAYS, "LeaseRevoke": ALWAYS}
LOCKS = LEASES | dict.fromkeys(("Authenticate", "LeaseGrant", "Txn", "Range", "Watch"), STREAM)
READS_AGAIN = {("Watch", errors.CompactedError): None}
ACQUIRING = ["Authenticate", "LeaseGrant", "Watch", ("Txn", 0), *(("Range", n) for n in range(3))]
LOST = {
    (rpc, kind): LockLostError
    for rpc in ACQUIRING
    for kind in (errors.LeaseNotFoundError, errors.SessionExpiredError)
}
OPERATIONS = {
    **{
        name: one_call(method)
        for name, method in vars(methods).items()
        if isinstance(method, methods.Method)
        and method not in (methods.WATCH, methods.LEASE_KEEP_ALIVE, methods.AUTHENTICATE)
    },
    "list": Operation(
        list_pages,
        {"Authenticate": READ, "Range": READ},
        {(("Range", 1), errors.CompactedError): None},
    ),
    "delete": Operation(delete, {"Authenticate": READ, "DeleteRange": WRITE}),
    "keep_alive": Operation(keep_alive, LEASES | {"Authenticate": ALWAYS}),
    "keep_alive_once": Operation(keep_alive_once, {"Authenticate": READ, "LeaseKeepAlive": READ}),
    "lease": Operation(lease, LEASES | {"Authenticate": READ, "LeaseGrant": READ}),
    "watch": Operation(watch, {"Authenticate": STREAM, "Watch": STREAM}),
    "cache": Operation(
        cache,
        {"Authenticate": READ, ("Range", 0): READ, "Range": STREAM, "Watch": STREAM},
        {
            (where, kind): None
            for where in (("Range", 1), "Watch")
            for kind in (errors.CompactedError, errors.FutureRevisionError)
        },
    ),
    "lock": Operation(lock, LOCKS, READS_AGAIN | LOST),
    "election": Operation(
        election,
        LOCKS | {("Txn", 1): WRITE},
        {where: error for where, error in LOST.items() if where[0] != ("Range", 0)},
    ),
    "mutex": Operation(mutex, LOCKS, READS_AGAIN | {(("Txn", 1), errors.NoSpaceError): None}),
    "observe": Operation(
        observe,
        LOCKS,
        {(rpc, errors.CompactedError): None for rpc in ("Authenticate", "Range", "Watch")},
    ),
}


class Stage:
    """Runs cases on a client with two endpoints, both of which lead to the scripted member."""

    def __init__(
        self, member: ScriptedMember, proxies: list[Proxy], direct: Client, clock: Clock
    ) -> None:
        self._member, self._proxies, self._direct, self._clock = member, proxies, direct, clock
        self.endpoints = [proxy.endpoint for proxy in proxies]

    async def run(self, operation: Operation, script: tuple[Step, Fault] | None) -> Any:
        """Return the error that the operation raised, or None."""
        member, endpoints = self._member, self.endpoints

        def on_fault(fault: Fault) -> None:
            assert script is not None
            if fault == CLOSE:
                for proxy in self._proxies:
                    proxy.cut()
            else:
                step = script[0]
                policy = operation.policy(step)
                is_limited = policy is WRITE or (step.rpc == "Txn" and policy is STREAM)
                # Nothing tells an idle watch from a stalled one, until a ping fails.
                if step.rpc == "Watch" and step.is_response and step.number:
                    on_fault(CLOSE)
                is_limited = is_limited or len(endpoints) == 1 or step.rpc in STREAMED
                self._clock.advance(1 + (TIMEOUT_S if is_limited else PATIENCE_S))

        member.begin(script)
        member.on_fault, member.upstream = on_fault, self._direct if operation.is_relayed else None
        etcd = AsyncEtcd(endpoints, encoding=None, user="u", password="p", options=OPTIONS)
        scene = Scene(etcd, self._direct, b"%08d" % next(_names), member)

        async def play() -> None:
            async with etcd:
                await operation.run(scene)

        task, end_s = asyncio.create_task(play()), time.monotonic() + HANG_S  # not `clock`
        while not task.done() and time.monotonic() < end_s:
            await asyncio.wait([task], timeout=1)
        if not task.done():
            task.print_stack()
            pytest.fail(f"{script} hangs after {member.steps}")
        return task.exception()


_names = itertools.count()


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with start_server(extra_flags=["--unsafe-no-fsync"]) as running:
        yield running


@pytest.fixture
async def stage(
    server: Server, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Stage]:
    monkeypatch.setattr(pages, "PAGE_KEYS", 2)
    monkeypatch.setattr(pages, "GROWTH_MAX", 1)
    member, patient = ScriptedMember(), ClientOptions(timeout_s=None, keepalive_time_s=NEVER_S)
    async with (
        serving(member),
        Proxy(member.endpoint) as one,
        Proxy(member.endpoint) as other,
        Client([server.target], options=patient) as direct,
    ):
        yield Stage(member, [one, other], direct, clock)


async def cases_of(stage: Stage, operation: Operation) -> list[tuple[Step, Fault]]:
    assert await stage.run(operation, None) is None
    return [
        (step, fault)
        for step in stage._member.steps
        for fault in FAULTS
        # A member that has applied a request does not deny it.
        if not step.is_response
        or step.rpc in ("Watch", "LeaseKeepAlive", *STREAMED)
        or isinstance(fault, str)
    ]


async def check(stage: Stage, name: str, cases: list[tuple[Step, Fault]]) -> None:
    operation, wrong = OPERATIONS[name], []
    for step, fault in cases:
        error = await stage.run(operation, (step, fault))
        expected = operation.expected(step, fault)
        if step not in stage._member.steps or (error and type(error)) is not expected:
            wrong.append(f"{name}, {step}, {fault!r} {getattr(fault, 'status', '')}: {error!r}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.extended
@pytest.mark.parametrize("name", OPERATIONS)
async def test_every_fault_at_every_step_has_its_outcome(stage: Stage, name: str) -> None:
    cases = await cases_of(stage, OPERATIONS[name])
    print(len(cases), "cases")
    await check(stage, name, cases)


async def test_sample_of_faults_has_its_outcomes(stage: Stage) -> None:
    rng = random.Random(SEED)
    relayed = [name for name, operation in OPERATIONS.items() if operation.is_relayed]
    for name in [*relayed, "PUT", *rng.sample(sorted(OPERATIONS.keys() - {*relayed}), 2)]:
        cases = await cases_of(stage, OPERATIONS[name])
        rng.shuffle(cases)
        by_meaning = {meaning(fault, step): (step, fault) for step, fault in cases}
        stall = next(case for case in cases if case[1] == STALL)
        await check(stage, name, [*by_meaning.values(), stall])


@pytest.mark.parametrize("name", ["cache", "mutex"])
async def test_unlimited_wait_outlasts_a_stall_of_the_only_endpoint(
    stage: Stage, name: str
) -> None:
    del stage.endpoints[1:]
    steps = Step("Range", is_response=False, number=1), Step("Watch", is_response=False, number=0)
    await check(stage, name, [(step, STALL) for step in steps])


async def test_range_stream_without_a_chunk_is_an_error() -> None:
    async with serving(ScriptedMember()) as member, Client([member.endpoint]) as client:
        member.begin((Step("RangeStream", is_response=False, number=0), END))
        with pytest.raises(ConnectionLostError):
            await anext(client.kv.range_stream(methods.RANGE_STREAM.request(), timeout_s=HANG_S))
