"""A module-level `Etcd` in gunicorn's workers and in a Jupyter kernel."""

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvorum import Etcd
from tests.interop.balancers import start_listener
from tests.support.packages import needs
from tests.support.params import extended
from tests.support.servers import free_port, server_environment, start_server
from tests.support.waiting import wait_until

WAIT_S = 60.0

APP = """
import os
from kvorum import Etcd

etcd = Etcd.from_env(timeout_s=60)
etcd.put("loaded", "yes")  # with --preload, the workers inherit a connection and a cache
cache = etcd.cache("count")

def app(environ, start_response):
    if environ["PATH_INFO"] == "/wait":
        with etcd.watch("go", initial=True) as watch:
            etcd.put(f"waiting/{environ['QUERY_STRING']}", str(os.getpid()))
            next(watch)
    with etcd.lock("job") as lock:
        cache.sync()
        count = str(int(cache.get("count", "0")) + 1)
        etcd.put("count", count, guard=lock)
    start_response("200 OK", [])
    return [count.encode()]
"""


@pytest.fixture(scope="module")
def target() -> Iterator[str]:
    with start_server(extra_flags=["--unsafe-no-fsync"]) as server:
        yield server.target


@pytest.fixture
def etcd(target: str) -> Iterator[Etcd]:
    with Etcd(target, timeout_s=WAIT_S) as etcd:
        etcd.delete_prefix("")
        yield etcd


def wait_for_keys(etcd: Etcd, prefix: str, count: int) -> None:
    wait_until(lambda: len(etcd.get_prefix(prefix)) == count, f"not {count} {prefix}")


@pytest.mark.extended
@needs("gunicorn", "gevent")
@pytest.mark.parametrize(
    ("flags", "workers_count", "waiters_count"),
    [
        ("--preload", 2, 2),
        extended("--worker-class=gevent", 1, 5),
        ("--worker-class=gevent --preload", 1, 5),
    ],
)
def test_gunicorn_workers_share_a_lock(
    etcd: Etcd, target: str, tmp_path: Path, flags: str, workers_count: int, waiters_count: int
) -> None:
    (tmp_path / "app.py").write_text(APP)
    port = free_port()
    command = [sys.executable, "-m", "gunicorn", f"--bind=127.0.0.1:{port}", "--timeout=120"]
    command += [f"--workers={workers_count}", *flags.split(), "app:app"]
    own = {"ETCDCTL_ENDPOINTS": target, "HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}

    def get(path: str) -> int:
        with closing(HTTPConnection("127.0.0.1", port, timeout=WAIT_S)) as connection:
            connection.request("GET", path)
            return int(connection.getresponse().read())

    with (
        start_listener(command, port, tmp_path, **server_environment(own)),
        ThreadPoolExecutor(waiters_count) as pool,
    ):
        waiting = []
        for number in range(waiters_count):  # each blocks one process, or one greenlet
            waiting.append(pool.submit(get, f"/wait?{number}"))
            wait_for_keys(etcd, "waiting/", number + 1)
        assert len(set(etcd.get_prefix("waiting/").values())) == workers_count
        etcd.put("go", "")
        counts = [*pool.map(get, ["/"] * 10), *(future.result() for future in waiting)]
    assert sorted(counts) == list(range(1, len(counts) + 1))
    assert "Traceback" not in (tmp_path / "log").read_text()


@needs("ipykernel", "jupyter_client")
def test_jupyter_kernel_runs_both_clients_and_is_interrupted(
    etcd: Etcd, target: str, tmp_path: Path
) -> None:
    from jupyter_client.kernelspec import KernelSpecManager  # noqa: PLC0415 - may be missing
    from jupyter_client.manager import KernelManager  # noqa: PLC0415

    manager = KernelManager(
        kernel_spec_manager=KernelSpecManager(kernel_dirs=[]),  # only this environment's kernel
        connection_file=str(tmp_path / "kernel.json"),
    )
    own = {"ETCDCTL_ENDPOINTS": target, "IPYTHONDIR": str(tmp_path)}
    manager.start_kernel(env=server_environment(own))
    kernel = manager.client()

    def run(cell: str) -> None:
        reply = kernel.execute(cell, reply=True, timeout=WAIT_S)["content"]
        assert reply["status"] == "ok", reply

    try:
        kernel.start_channels()
        kernel.wait_for_ready(WAIT_S)
        run("import asyncio; from kvorum import AsyncEtcd, Etcd; asyncio.get_running_loop()")
        run("etcd = Etcd.from_env(timeout_s=60); watch = etcd.watch('in')")
        run("etcd.watch('in', callback=lambda event: etcd.put('echo', event.value))")
        etcd.put("in", "1")
        wait_for_keys(etcd, "echo", 1)  # while no cell runs
        run("assert next(watch).value == '1'")
        run("other = AsyncEtcd.from_env(timeout_s=60); events = await other.watch('out')")
        run("etcd.put('out', '2'); assert (await anext(events)).value == '2'")
        with etcd.lock("job"):
            kernel.execute("etcd.lock('job').acquire()", stop_on_error=False)
            wait_for_keys(etcd, "job/", 2)
            manager.interrupt_kernel()
            assert kernel.get_shell_msg(timeout=WAIT_S)["content"]["ename"] == "KeyboardInterrupt"
            wait_for_keys(etcd, "job/", 1)
        run("with etcd.lock('job') as lock: etcd.put('out', '3', guard=lock)")
        assert etcd.get("out") == "3"
    finally:
        kernel.stop_channels()
        manager.shutdown_kernel(now=True)
