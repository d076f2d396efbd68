"""etcd's Go client, used as the storage layer of kube-apiserver uses it: Kvorum answers as stock.

The program is `third_party/go_kube`; what it prints is compared line by line.
"""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.interop.third_party.go_program import build
from tests.support.programs import run_program
from tests.support.proxy_processes import start_proxy
from tests.support.servers import free_port, start_server

pytestmark = pytest.mark.extended

SOURCES = Path(__file__).parent / "third_party" / "go_kube"
# kubeadm gives 5s; here nobody wants to wait that long for a notification.
FLAGS = ["--experimental-watch-progress-notify-interval=200ms"]

SAME = {"kvorum": "stock", "kvorum gateway": "stock", "kvorum grpc-proxy": "stock grpc-proxy"}
"""Ways that must print the same. A proxy has its own limits and its own list of members."""

EXPECTED = {
    "startup": "endpoints after sync: the same: true",
    "objects": "create again: false at +1, found none, no error",
    "guaranteed-update": 'in the end: counter="120" created +1 modified +121 version 121',
    "pages": "page 3: 5 of 5 at +32",
    "watch": "one transaction: 3 events in one answer",
    "watch-compacted": "canceled true, compacted at +3, events 0, OutOfRange",
    "progress": "by itself: progress to +4",
    "leases": "put with the expired lease: NotFound: etcdserver: requested lease not found",
    "compactor": "round 1 lost: version 2, revision +3, now +4",
    "limits": "an object of 1.7 MB: false, InvalidArgument: etcdserver: request is too large",
}
"""Scenario → a line (or its beginning) that must be in what it prints."""


@pytest.fixture(scope="module")
def program() -> Path:
    return build(SOURCES)


@pytest.fixture(scope="module")
def endpoints() -> Iterator[dict[str, str]]:
    """Each way of SAME, to a member of its own."""
    with ExitStack() as stack:
        found = {}
        for kind in ("stock", "kvorum"):
            found[kind] = stack.enter_context(start_server(kind, extra_flags=FLAGS)).client_url
        for kind, what in (
            ("kvorum", "gateway"),
            ("kvorum", "grpc-proxy"),
            ("stock", "grpc-proxy"),
        ):
            # A client that asks for the members stays with what is between.
            port = free_port()
            found[f"{kind} {what}"] = url = f"http://127.0.0.1:{port}"
            member = stack.enter_context(
                start_server(kind, extra_flags=[*FLAGS, f"--advertise-client-urls={url}"])
            )
            flags = [f"--advertise-client-url={url}"] if what == "grpc-proxy" else []
            stack.enter_context(
                start_proxy(what, f"--endpoints={member.target}", *flags, kind=kind, port=port)
            )
        yield found


def transcript(program: Path, endpoint: str, scenario: str) -> str:
    ran = run_program(program, f"--endpoint={endpoint}", scenario)
    assert ran.returncode == 0, f"{endpoint}:\n{ran.stdout}{ran.stderr}"
    return ran.stdout


@pytest.mark.parametrize("scenario", EXPECTED)
def test_kube_apiserver_storage_calls_match_stock(
    program: Path, endpoints: dict[str, str], scenario: str
) -> None:
    with ThreadPoolExecutor() as pool:
        printed = pool.map(lambda url: transcript(program, url, scenario), endpoints.values())
    lines = dict(zip(endpoints, map(str.splitlines, printed), strict=True))
    for ours, stock in SAME.items():
        assert lines[ours] == lines[stock], ours
    assert any(line.startswith(EXPECTED[scenario]) for line in lines["kvorum"]), lines["kvorum"]
