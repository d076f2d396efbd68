"""The plain endpoints answer as stock 3.5's do: status, headers, body, for every method.

`tests/unit/rpc/endpoints/test_endpoints.py` has `/livez` and `/readyz`.
"""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.interop.etcdctl_runner import SAME_IDENTITY
from tests.support.servers import Server, free_port, http_request, start_server

CLIENT, METRICS = "client port", "metrics port"
METHODS = ("GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS")
PATHS = {
    CLIENT: (
        "/health",
        "/health?serializable=true",
        "/health?exclude=NOSPACE&exclude=FOO",
        "/health?%zz",
        "/%68ealth",
        "//health",
        "/./health",
        "/health/",
        "/version",
        "/version/",
        "/metrics",
        "/metrics/x",
        "/debug/vars",
        "/debug/vars/",
        "/debug/pprof",
        "/debug/pprof/",
        "/debug/pprof/cmdline",
        "/debug/pprof/nosuch",
        "/debug/requests",
        "/config/local/log",
        "/nosuch",
        "/",
    ),
    METRICS: ("/health", "/metrics", "/version", "/debug/vars", "/nosuch", "/"),
}
HEADERS = (
    "content-type",
    "allow",
    "location",
    "x-content-type-options",
    "x-go-pprof",
    "access-control-allow-origin",
    "access-control-allow-methods",
    "access-control-allow-headers",
)
OWN_BODY = ("/metrics", "/debug/vars", "/debug/pprof/", "/debug/pprof/cmdline")
"""Answers that tell of the process itself: only their form is compared."""


Answer = tuple[int, dict[str, str | None], bytes]


Pair = dict[str, tuple[int, int]]
"""The ports of a stock member and of ours, by their purpose."""


def ask(port: int, method: str, target: str, *, is_stock: bool = False) -> Answer:
    status, headers, body = http_request(f"127.0.0.1:{port}", target, method=method)
    if target in OWN_BODY and status == 200:
        body = b"(its own)"
    if is_stock:
        # Since Go 1.26, a build of stock redirects with 307. The releases have 301.
        status = 301 if status == 307 else status
        body = body.replace(b"Temporary Redirect", b"Moved Permanently")
    return status, {name: headers[name] for name in HEADERS}, body


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    with ExitStack() as stack:

        def start(kind: str, *flags: str) -> tuple[Server, int]:
            port = free_port()
            listen = f"--listen-metrics-urls=http://127.0.0.1:{port}"
            flags = (*SAME_IDENTITY, listen, "--enable-pprof", *flags)
            return stack.enter_context(start_server(kind, extra_flags=flags)), port

        stock, stock_metrics = start("stock")
        ours, our_metrics = start("kvorum", "--emulated-version=3.5")
        yield {
            CLIENT: (stock.client_port, ours.client_port),
            METRICS: (stock_metrics, our_metrics),
        }


@pytest.mark.parametrize("port", [CLIENT, METRICS])
@pytest.mark.parametrize("method", METHODS)
def test_http_endpoints_match_stock(pair: Pair, port: str, method: str) -> None:
    # With --enable-pprof the log's level can be changed here; stock 3.5 has no way to.
    paths = [path for path in PATHS[port] if path != "/config/local/log" or method == "OPTIONS"]

    def both(path: str) -> tuple[Answer, Answer]:
        stock, ours = pair[port]
        return ask(stock, method, path, is_stock=True), ask(ours, method, path)

    with ThreadPoolExecutor(4) as pool:
        answers = dict(zip(paths, pool.map(both, paths), strict=True))
    different = {path: pair for path, pair in answers.items() if pair[0] != pair[1]}
    assert not different


def test_debug_vars_have_the_keys_of_stock(pair: Pair) -> None:
    responses = (http_request(f"127.0.0.1:{port}", "/debug/vars") for port in pair[CLIENT])
    stock, ours = (json.loads(response.body) for response in responses)
    assert list(ours) == list(stock)
    assert list(ours["raft.status"]) == list(stock["raft.status"])
    assert ours["raft.status"]["id"] == stock["raft.status"]["id"]
    assert ours["raft.status"]["raftState"] == "StateLeader"
    assert ours["file_descriptor_limit"] == stock["file_descriptor_limit"]
    assert set(ours["memstats"]) < set(stock["memstats"])
    (progress,) = ours["raft.status"]["progress"].values()
    (expected,) = stock["raft.status"]["progress"].values()
    assert list(progress) == list(expected)
