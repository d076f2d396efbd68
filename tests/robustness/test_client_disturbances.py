"""A registration, a leader and a cache come back by themselves after each disturbance.

Two rival services run, one on `Etcd` and one on `AsyncEtcd`. The cases share them and the cluster.
With `-s`, the cases that leases survive print how long nobody has led. The last table stops the
services of `examples/` in each state of the cluster, and prints the time from SIGTERM to the exit.
"""

import shutil
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from kvorum import Etcd, LeaseNotFoundError, TransientError
from kvorum.errors import CorruptClusterError, NoSpaceError
from kvorum.proto.rpc_pb2 import CORRUPT, NOSPACE, AlarmRequest
from tests.support.calls import Calls
from tests.support.cluster import Cluster, is_kvorum, start_cluster
from tests.support.programs import start_program
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

NAMES = ("blocking", "async")
SERVICE = Path(__file__).with_name("client_service.py")
FLAGS = ["--unsafe-no-fsync", "--heartbeat-interval=50", "--election-timeout=500"]
SHORT_TTL_S, LONG_TTL_S = 2, 600
LEADERLESS_S_MAX = 3.0
EXAMPLES = Path(__file__).parents[2] / "examples"
EXIT_S_MAX = 8.0


class Scene:
    def __init__(self, cluster: Cluster, etcd: Etcd, stack: ExitStack) -> None:
        self.cluster, self.etcd, self._stack = cluster, etcd, stack
        self.ttl_s = 0
        self.leaderless_s: list[float] = []
        self.services: dict[str, subprocess.Popen[bytes]] = {}
        self.empty_backup = self.back_up()

    def start(self, name: str) -> None:
        stack = self._stack
        command = [sys.executable, SERVICE, name, ",".join(self.cluster.endpoints), str(self.ttl_s)]
        with (self.cluster.folder / f"{name}.log").open("ab") as log:
            self.services[name] = stack.enter_context(subprocess.Popen(command, stderr=log))
        stack.callback(self.services[name].kill)

    def stop(self, name: str) -> None:
        self.send(signal.SIGTERM, name)
        assert self.services.pop(name).wait(60) == 0, self.log(name)

    def use_ttl(self, ttl_s: int) -> None:
        if ttl_s != self.ttl_s:
            self.ttl_s = ttl_s
            for name in list(self.services):
                self.stop(name)
            for name in NAMES:
                self.start(name)
            self.wait_until_all_is_back()

    @contextmanager
    def measuring(self) -> Iterator[None]:
        """Record the time from the next write that the cluster accepts to the next of a leader."""

        def measure() -> float:
            revision = self.wait(lambda: self.etcd.put("quorum", "", timeout_s=0.5))
            began_s = time.monotonic()
            self.wait(lambda: self.etcd.get_entry("leader").mod_revision > revision)
            return time.monotonic() - began_s

        with ThreadPoolExecutor() as threads:
            measured = threads.submit(measure)
            yield
            self.leaderless_s.append(measured.result())

    def log(self, name: str) -> str:
        return (self.cluster.folder / f"{name}.log").read_text()

    def run(self, program: str, *arguments: object) -> None:
        kind, folder = self.cluster.kinds[0], Path(sys.executable).parent
        if not is_kvorum(kind):
            folder = Path(require_stock(kind.removeprefix("stock")).etcd).parent
        subprocess.run([folder / program, *map(str, arguments)], check=True, capture_output=True)

    def back_up(self) -> Path:
        path = self.cluster.folder / f"{uuid.uuid4()}.db"
        self.run("etcdctl", f"--endpoints={self.cluster.endpoints[0]}", "snapshot", "save", path)
        return path

    def send(self, number: signal.Signals, *names: str) -> None:
        for name in names or NAMES:
            self.services[name].send_signal(number)

    @contextmanager
    def until_logged(self, *texts: str) -> Iterator[None]:
        """After the block, wait until each service has logged the texts anew."""
        starts = {name: len(self.log(name)) for name in NAMES}
        yield
        self.wait(lambda: all(text in self.log(n)[starts[n] :] for n in NAMES for text in texts))

    def wait(self, condition: Callable[[], object]) -> object:
        def is_met() -> object:
            for name, process in list(self.services.items()):
                assert process.poll() is None, self.log(name)
            with suppress(TransientError):
                return condition()
            return False

        return wait_until(is_met, lambda: "\n".join(map(self.log, NAMES)))

    def wait_until_all_is_back(self) -> None:
        probe = str(uuid.uuid4())
        self.wait(lambda: self.etcd.put("flags/probe", probe))
        expected = {"leader": probe} | {f"services/{name}": name for name in NAMES}
        expected |= {f"status/{name}": f"{probe} True" for name in NAMES}
        self.wait(lambda: expected.items() <= self.etcd.get_prefix("").items())
        self.wait(lambda: set(self.etcd.get_prefix("election/").values()) == set(NAMES))


def lose_quorum(scene: Scene) -> None:
    with scene.until_logged("registered again: its lease has ended", "campaigns again"):
        scene.cluster.kill(0)
        scene.cluster.kill(1)
    scene.cluster.start(0, 1)


def restart_all(scene: Scene) -> None:
    for index in range(3):
        scene.cluster.kill(index)
    scene.cluster.start()


def revoke_leases(scene: Scene) -> None:
    for lease in scene.etcd.call(lambda client: client.leases.list()).leases:
        with suppress(LeaseNotFoundError):
            scene.etcd.call(lambda client, lease=lease: client.leases.revoke(lease.ID))


def raise_alarm(alarm: int, text: str, scene: Scene) -> None:
    member_id = scene.cluster.status(0).header.member_id
    request = partial(AlarmRequest, memberID=member_id, alarm=alarm)
    with Calls(scene.cluster.targets[0]) as calls:
        with scene.until_logged(f"registered again: {text}", f"campaigns again: {text}"):
            scene.send(signal.SIGSTOP)  # or they would have new leases before the alarm
            revoke_leases(scene)
            calls.alarm_call(request(action=AlarmRequest.ACTIVATE), timeout=30)
            scene.send(signal.SIGCONT)
        calls.alarm_call(request(action=AlarmRequest.DEACTIVATE), timeout=30)


def delete_keys(scene: Scene) -> None:
    scene.etcd.delete_prefix("services/")
    scene.etcd.delete_prefix("election/")


def restore(scene: Scene, backup: Path, *flags: str) -> None:
    cluster = scene.cluster
    for index in range(3):
        cluster.kill(index)
    for member in cluster.members:
        shutil.rmtree(member.data_dir)
        scene.run(
            *("etcdutl", "snapshot", "restore", backup, *flags),
            *(f"--name={member.name}", f"--data-dir={member.data_dir}"),
            f"--initial-cluster={cluster.initial_cluster}",
            f"--initial-advertise-peer-urls={member.peer_url}",
        )


def restore_earlier_leases(scene: Scene) -> None:
    backup = scene.back_up()
    revoke_leases(scene)
    scene.wait_until_all_is_back()
    restore(scene, backup, "--bump-revision=1000000", "--mark-compacted")
    scene.cluster.start()


def restore_empty_store(scene: Scene) -> None:
    restore(scene, scene.empty_backup)
    scene.cluster.start()


def pause_each_leader(scene: Scene) -> None:
    for _ in NAMES:
        token = scene.etcd.get("token")
        name = wait_until(lambda: scene.etcd.leader("election"))
        scene.send(signal.SIGSTOP, name)
        scene.wait(lambda token=token: scene.etcd.get("token") > token)
        scene.wait(lambda name=name: scene.etcd.get(f"services/{name}") is None)
        scene.send(signal.SIGCONT, name)
        scene.wait_until_all_is_back()


DISTURBANCES = {
    "lost quorum": lose_quorum,
    "restart of all members": restart_all,
    "NOSPACE": partial(raise_alarm, NOSPACE, NoSpaceError.text),
    "CORRUPT": partial(raise_alarm, CORRUPT, CorruptClusterError.text),
    "revoked leases": revoke_leases,
    "deleted keys": delete_keys,
    "restore of earlier leases": restore_earlier_leases,
    "paused process": pause_each_leader,
}
EXTENDED = {"restore to an empty store": restore_empty_store}


def kill_each_member(scene: Scene) -> None:
    for index in range(3):
        scene.cluster.kill(index)
        with scene.measuring():
            scene.cluster.wait_leader()
        scene.cluster.start(index)
        scene.cluster.wait_healthy()


def start_in_an_outage(scene: Scene, name: str) -> None:
    """Also makes the other service, which then leads, outlast a lost quorum."""
    scene.stop(name)
    scene.wait(lambda: scene.etcd.leader("election") not in {None, name})
    token = scene.etcd.get_entries("election/")[0].create_revision
    scene.cluster.kill(0)
    scene.cluster.kill(1)
    logged = len(scene.log(name))
    scene.start(name)
    scene.wait(lambda: "keeps failing" in scene.log(name)[logged:])
    with scene.measuring():
        scene.cluster.start(0, 1)
    assert token in [entry.create_revision for entry in scene.etcd.get_entries("election/")]


def restore_quickly(scene: Scene) -> None:
    restore(scene, scene.back_up(), "--bump-revision=100000000", "--mark-compacted")
    with scene.measuring():
        scene.cluster.start()


def stop_each_leader(scene: Scene) -> None:
    for _ in NAMES:
        scene.stop(name := scene.etcd.leader("election"))
        with scene.measuring():
            assert scene.etcd.get(f"services/{name}") is None
        scene.start(name)
        scene.wait_until_all_is_back()


SURVIVED = {
    "stop": stop_each_leader,
    "start of Etcd in an outage": partial(start_in_an_outage, name="blocking"),
    "start of AsyncEtcd in an outage": partial(start_in_an_outage, name="async"),
    "kill of one member": kill_each_member,
    "quick restore": restore_quickly,
}
"""The disturbances that all leases outlast."""
KEEPS_LEADER = {"kill of one member", "quick restore"}


@pytest.fixture(
    scope="module", params=["kvorum", pytest.param("stock3.6", marks=pytest.mark.extended)]
)
def scene(request: pytest.FixtureRequest) -> Iterator[Scene]:
    with ExitStack() as stack:
        cluster = stack.enter_context(start_cluster([request.param] * 3, flags=FLAGS))
        yield Scene(cluster, stack.enter_context(Etcd(cluster.endpoints, timeout_s=10)), stack)


@pytest.mark.extended
@pytest.mark.parametrize(
    "name", [*DISTURBANCES, *(pytest.param(name, marks=pytest.mark.extended) for name in EXTENDED)]
)
def test_service_comes_back_by_itself(scene: Scene, name: str) -> None:
    scene.use_ttl(SHORT_TTL_S)
    (DISTURBANCES | EXTENDED)[name](scene)
    scene.cluster.wait_healthy()
    scene.wait_until_all_is_back()


@pytest.mark.parametrize("is_timed", [False, pytest.param(True, marks=pytest.mark.soak)])
@pytest.mark.parametrize(
    "name",
    [
        name if number < 2 else pytest.param(name, marks=pytest.mark.extended)
        for number, name in enumerate(SURVIVED)
    ],
)
def test_leader_is_back_long_before_a_lease_expires(
    scene: Scene, name: str, is_timed: bool
) -> None:
    scene.use_ttl(LONG_TTL_S)
    scene.leaderless_s.clear()
    token = scene.etcd.get("token")
    SURVIVED[name](scene)
    scene.cluster.wait_healthy()
    scene.wait_until_all_is_back()
    print(f"{name}: no leader for {max(scene.leaderless_s):.2f} s")
    if name in KEEPS_LEADER:
        assert scene.etcd.get("token") == token
    if is_timed:
        assert max(scene.leaderless_s) <= LEADERLESS_S_MAX


STATES = {
    "healthy": (signal.SIGKILL, []),
    "killed follower": (signal.SIGKILL, [1]),
    "killed leader": (signal.SIGKILL, [0]),
    "hung follower": (signal.SIGSTOP, [1]),
    "hung leader": (signal.SIGSTOP, [0]),
    "lost quorum": (signal.SIGKILL, [1, 2]),
    "hung quorum": (signal.SIGSTOP, [1, 2]),
    "all killed": (signal.SIGKILL, [0, 1, 2]),
    "all hung": (signal.SIGSTOP, [0, 1, 2]),
}
"""A signal, and the members that get it, counted from the cluster's leader."""


@pytest.mark.extended
@pytest.mark.parametrize("is_timed", [False, pytest.param(True, marks=pytest.mark.soak)])
@pytest.mark.parametrize("state", STATES)
@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
def test_example_services_exit_soon_after_sigterm(kind: str, state: str, is_timed: bool) -> None:
    """Each example runs as a leader and as a follower. With a quorum, their keys must be gone."""
    number, offsets = STATES[state]
    # The timed runs have etcd's default election timeout, which a hung leader adds to the stop.
    flags = ["--unsafe-no-fsync"] if is_timed else FLAGS
    for examples in (("service.py", "async_service.py"), ("async_service.py", "service.py")):
        with ExitStack() as stack:
            cluster = stack.enter_context(start_cluster([kind] * 3, flags=flags))
            services = start_examples(cluster, examples, stack)
            leader = cluster.wait_leader()
            victims = [(leader + offset) % 3 for offset in offsets]
            for index in victims:
                cluster.kill(index) if number == signal.SIGKILL else cluster.pause(index)
            with ThreadPoolExecutor() as threads:
                exits_s = list(threads.map(terminate, services))
            print(f"{state}: {examples[0]} leads, exits after", *(f"{s:.1f} s" for s in exits_s))
            if is_timed:
                assert max(exits_s) <= EXIT_S_MAX
            if len(victims) <= 1:
                others = [url for i, url in enumerate(cluster.endpoints) if i not in victims]
                with Etcd(others, namespace="shop/", timeout_s=30) as etcd:
                    assert etcd.get_keys("s") == []


def start_examples(
    cluster: Cluster, examples: tuple[str, ...], stack: ExitStack
) -> list[subprocess.Popen[bytes]]:
    """Start them in turn, so that the first one leads."""
    services = []
    with Etcd(cluster.endpoints, namespace="shop/", timeout_s=30) as etcd:
        for example in examples:
            command = sys.executable, EXAMPLES / example, example, *cluster.endpoints
            log = cluster.folder / f"{example}.log"
            services.append(stack.enter_context(start_program(*command, log=log)))
            wait_until(lambda: etcd.count("scheduler/") == len(services), log.read_text)
    return services


def terminate(service: subprocess.Popen[bytes]) -> float:
    """Return the time from SIGTERM to a clean exit."""
    began_s = time.monotonic()
    service.terminate()
    assert service.wait(60) == 0
    return time.monotonic() - began_s
