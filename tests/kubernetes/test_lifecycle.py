"""docs/operate/kubernetes/ from start to end: three members with mTLS below a control plane."""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from tests.support.certificates import Certificates
from tests.support.kubernetes.control_plane import (
    WAIT_S,
    ControlPlane,
    start_control_plane,
    wait_for_kubernetes,
)
from tests.support.kubernetes.load import start_load
from tests.support.ops_cli import KVORUM, STATE
from tests.support.servers import free_port, server_environment
from tests.support.stock import require_kubernetes, require_stock

KVORUM_ETCD = Path(sys.executable).with_name("etcd")
SHOP = "/api/v1/namespaces/shop"


class Member:
    """`kvorum migrate` restarts it, so its process is found by its working directory."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.name, self.data_dir = folder.resolve(), folder.name, folder / "data"
        self.client_url, self.peer_url = (f"https://127.0.0.1:{free_port()}" for _ in range(2))
        self._children: list[subprocess.Popen[bytes]] = []
        folder.mkdir()

    def flags(self, members: list[Member]) -> list[str]:
        return [
            f"--name={self.name}",
            "--election-timeout=2500",  # no elections but those that the test causes
            f"--data-dir={self.data_dir}",
            f"--listen-client-urls={self.client_url}",
            f"--advertise-client-urls={self.client_url}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={','.join(f'{one.name}={one.peer_url}' for one in members)}",
        ]

    def start(self, program: Path, flags: list[str]) -> None:
        with (self.folder / "log").open("ab") as log:
            self._children.append(
                subprocess.Popen(
                    [program, *flags],
                    cwd=self.folder,
                    env=server_environment(),
                    stdout=log,
                    stderr=log,
                )
            )

    def processes(self) -> dict[int, Path]:
        """The program of each process id."""
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if (process / "cwd").readlink() == self.folder:
                    found[int(process.name)] = (process / "exe").readlink()
        return found

    def kill(self) -> None:
        def is_gone() -> bool:
            pids = self.processes()
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return not pids

        wait_for_kubernetes(is_gone, f"{self.name} still runs")
        for child in self._children:
            child.wait()


class Etcd:
    def __init__(self, folder: Path) -> None:
        self.folder, self.stock = folder, require_stock("3.6")
        self.all = [Member(folder / f"m{number}") for number in range(1, 5)]
        self.members, self.spare = self.all[:3], self.all[3]
        certificates = Certificates(folder / "pki")
        self.ca, self.client, peer = certificates.ca, certificates.client, certificates.peer
        self.tls_flags = [
            f"--{prefix}{flag}"
            for prefix in ("", "peer-")
            for flag in (
                "client-cert-auth=true",
                f"trusted-ca-file={self.ca}",
                f"cert-file={peer.cert}",
                f"key-file={peer.key}",
            )
        ]

    def start(self, program: Path) -> None:
        for member in self.members:
            member.start(program, [*member.flags(self.members), *self.tls_flags])
        self.wait_healthy()

    def close(self) -> None:
        for member in self.all:
            member.kill()

    def client_flags(self) -> list[str]:
        endpoints = ",".join(member.client_url for member in self.members)
        files = f"--cacert={self.ca}", f"--cert={self.client.cert}", f"--key={self.client.key}"
        return [f"--endpoints={endpoints}", *files, "--dial-timeout=20s", "--command-timeout=20s"]

    def etcdctl(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [self.stock.etcdctl, *self.client_flags(), *words]
        return subprocess.run(command, env={}, capture_output=True, text=True, check=False)

    def wait_healthy(self) -> None:
        wait_for_kubernetes(
            lambda: self.etcdctl("endpoint", "health").returncode == 0, "a member is unhealthy"
        )

    def leader(self) -> Member | None:
        for member in json.loads(self.etcdctl("endpoint", "status", "-wjson").stdout) or []:
            if member["Status"]["header"]["member_id"] == member["Status"].get("leader"):
                return next(one for one in self.members if one.client_url == member["Endpoint"])
        return None

    def runs_stock(self) -> list[bool]:
        return [self.stock.etcd.resolve() in one.processes().values() for one in self.members]

    def start_kvorum(self, *words: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [*KVORUM, *words],
            cwd=self.folder,
            env=server_environment(STATE),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def kvorum(self, *words: str) -> None:
        finish(self.start_kvorum(*words, *self.client_flags()))


def finish(command: subprocess.Popen[str]) -> None:
    with command:
        try:
            output = command.communicate(timeout=3 * WAIT_S)[0]
        finally:
            command.kill()
    print(output)
    assert command.returncode == 0


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[Etcd]:
    require_kubernetes()
    with closing(Etcd(tmp_path)) as cluster:
        cluster.start(cluster.stock.etcd)
        yield cluster


@pytest.fixture
def api(etcd: Etcd) -> Iterator[ControlPlane]:
    with start_control_plane(
        etcd.folder,
        f"--etcd-servers={','.join(member.client_url for member in etcd.members)}",
        f"--etcd-cafile={etcd.ca}",
        f"--etcd-certfile={etcd.client.cert}",
        f"--etcd-keyfile={etcd.client.key}",
        "--watch-cache-sizes=configmaps#0",  # their watches go straight to etcd
    ) as plane:
        yield plane


def replace_member(etcd: Etcd, old: Member) -> None:
    """The new member takes over the client URL, which the API server has."""
    new, start_file = etcd.spare, etcd.folder / "start"
    new.client_url = old.client_url
    etcd.members.remove(old)
    command = etcd.start_kvorum(
        *("member", "replace", old.name, f"--name={new.name}", f"--data-dir={new.data_dir}"),
        *(f"--peer-url={new.peer_url}", f"--client-url={new.client_url}"),
        *(f"--start-file={start_file}", *etcd.client_flags(), "--", *etcd.tls_flags),
    )
    try:
        wait_for_kubernetes(
            lambda: start_file.exists() or command.poll() is not None, "no start is printed"
        )
        new.start(KVORUM_ETCD, shlex.split(start_file.read_text().replace("\\\n", ""))[1:])
    finally:
        finish(command)
    etcd.members.append(new)


def restore(etcd: Etcd, api: ControlPlane) -> None:
    """Do each step when `kvorum restore --kubernetes` asks for it."""

    def swap_directories() -> None:
        for member in etcd.members:
            shutil.move(member.data_dir, member.folder / "old")
            shutil.move(etcd.folder / "restored" / member.name, member.data_dir)

    def start_members() -> None:
        etcd.start(KVORUM_ETCD)
        etcd.kvorum("doctor")

    steps = [api.stop, etcd.close, swap_directories, start_members]
    steps += [api.start_api_server, api.start_controller_manager]
    command = etcd.start_kvorum("restore", "--store=backups", "--data-dir=restored", "--kubernetes")
    try:
        while steps and (line := command.stdout.readline()):
            print(line, end="")
            if "Press Enter" in line:
                steps.pop(0)()
                print(file=command.stdin, flush=True)
    finally:
        finish(command)
    assert not steps


@pytest.mark.extended
def test_control_plane_survives_migration_failure_restore_and_rollback(
    etcd: Etcd, api: ControlPlane
) -> None:
    for name in ("load", "shop"):
        api.create_namespace(name)
    secret = api.request("POST", f"{SHOP}/secrets", {"metadata": {"name": "db"}})
    with (
        start_load(api, "/api/v1/namespaces/load/configmaps") as direct,
        start_load(api, "/api/v1/namespaces/load/secrets") as cached,
    ):
        lost = dict.fromkeys((direct, cached), frozenset())

        def check() -> None:
            etcd.wait_healthy()
            for load, names in lost.items():
                load.check(names)
            api.check_running()

        check()
        etcd.kvorum("migrate", "--to=kvorum", "--local", "--backup=stock.db")
        assert etcd.runs_stock() == [False] * 3
        check()

        leader = wait_for_kubernetes(etcd.leader, "there is no leader")
        leader.kill()
        for load in lost:
            load.check()
        replace_member(etcd, leader)
        check()

        backed_up = {load: set(load.acknowledged) for load in lost}
        (etcd.folder / "backups").mkdir()
        etcd.kvorum("backup", "--once", "--store=backups")
        # One write may have been stored, and not acknowledged yet.
        first_later = {load: len(load.acknowledged) + 1 for load in lost}
        api.delete(SHOP)
        check()
        assert direct.lists == 1, "until now, its watch has always resumed"

        restore(etcd, api)
        for load in lost:
            acknowledged = list(load.acknowledged)
            lost[load] = frozenset(acknowledged) - load.stored()
            assert not lost[load] & backed_up[load]
            assert acknowledged[first_later[load]] in lost[load]
        check()
        assert api.get(f"{SHOP}/secrets/db")["metadata"]["uid"] == secret["metadata"]["uid"]
        assert api.get(SHOP)["status"]["phase"] == "Active"
        assert direct.lists == 2, "the restore makes a watch start over, once"

        etcd.kvorum(
            "migrate", "--to=etcd", "--local", f"--binary={etcd.stock.etcd}", "--backup=kvorum.db"
        )
        assert etcd.runs_stock() == [True] * 3
        check()
        assert direct.lists == 2
        api.create_namespace("after")
