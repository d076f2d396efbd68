"""Patroni keeps its leader in Kvorum as it does in stock: elected, held, replaced."""

import base64
import json
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.interop.third_party import run_scenario, suite_command
from tests.support.packages import needs
from tests.support.servers import Server, start_server

pytestmark = [pytest.mark.extended, needs("patroni", "psycopg")]

SERVERS = ["kvorum", "stock"]


@pytest.fixture(scope="module", params=SERVERS)
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    with start_server(request.param) as running:
        yield running


@pytest.mark.parametrize("scenario", ["state", "leader", "failover"])
def test_patroni_works(server: Server, scenario: str) -> None:
    run_scenario(suite_command("patroni_suite"), server.target, scenario)


def test_patroni_leader_survives_server_restart() -> None:
    from tests.interop.third_party.patroni_suite import TTL_S, nodes  # noqa: PLC0415 - needs patroni

    with start_server() as server, nodes(server.target, "first", "second") as (first, second):
        second.wait_for("follower second")
        elected = leader_key(server)
        server.restart()
        held_until = time.monotonic() + TTL_S + 1
        while time.monotonic() < held_until:
            # The same key, not one that was made anew after the lease had been lost.
            assert leader_key(server) == elected
            time.sleep(0.1)
        assert first.lines.empty()
        assert second.lines.empty()
        first.kill()
        second.wait_for("leader second")


def leader_key(server: Server) -> dict[str, Any]:
    """The key by which Patroni says who leads, asked for by the JSON gateway."""
    body = json.dumps({"key": base64.b64encode(b"/service/nodes/leader").decode()})
    (found,) = json.loads(server.request("/v3/kv/range", body).body)["kvs"]
    return dict(found)
