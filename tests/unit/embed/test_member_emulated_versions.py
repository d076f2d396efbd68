"""What one member shows of the version that it presents itself as."""

import asyncio
import http.client
import json
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from kvorum.cli.etcd.flags import load
from kvorum.client import Client
from kvorum.cluster.versions import DowngradeError
from kvorum.embed import Member
from kvorum.logs.logger import NO_LOG
from kvorum.proto.versions import EMULATED_MINORS, SERVER_VERSIONS, parse_version
from tests.support.servers import start_server
from tests.support.stock import require_stock_34
from tests.support.waiting import async_wait_until
from tests.unit.embed.test_member import config_of

PREFIXES = {
    "3.2": {"/v3alpha"},
    "3.3": {"/v3alpha", "/v3beta"},
    "3.4": {"/v3beta", "/v3"},
    "3.5": {"/v3beta", "/v3"},
    "3.6": {"/v3beta", "/v3"},
    "3.7": {"/v3beta", "/v3"},
}


def ask(port: int, method: str, path: str, body: str | None = None) -> tuple[int, bytes]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read()


def answers(port: int) -> dict[str, Any]:
    """What is seen of a version by plain HTTP."""
    found = {
        prefix
        for prefix in ("/v3alpha", "/v3beta", "/v3")
        if ask(port, "POST", f"{prefix}/kv/range", '{"key":"Zm9v"}')[0] == 200
    }
    return {
        "version": json.loads(ask(port, "GET", "/version")[1]),
        "health": ask(port, "GET", "/health"),
        "POST health": ask(port, "POST", "/health"),
        "log level": ask(port, "PUT", "/config/local/log", '{"Level":"INFO"}'),
        "prefixes": found,
    }


@pytest.mark.parametrize("version", EMULATED_MINORS)
async def test_emulated_version_is_reported_everywhere(tmp_path: Path, version: str) -> None:
    config = config_of(tmp_path, emulated_version=version, unsafe_no_fsync=True)
    full, own = f"{version}.0", str(SERVER_VERSIONS[version])
    async with Member(config) as member:
        port = int(member.client_urls[0].rpartition(":")[2])
        shown = await asyncio.to_thread(answers, port)
        async with Client(member.client_urls) as client:
            status = await client.maintenance.status()
    stored = full if parse_version(version) >= parse_version("3.6") else ""
    assert shown["version"].pop("storage", "") == stored
    assert shown["version"] == {"etcdserver": own, "etcdcluster": full}
    assert (status.version, status.storageVersion) == (own, stored)
    assert (status.dbSizeQuota > 0) == bool(stored)
    reason = "" if parse_version(version) < parse_version("3.5") else ',"reason":""'
    assert shown["health"] == (200, f'{{"health":"true"{reason}}}'.encode())
    assert shown["prefixes"] == PREFIXES[version]


@pytest.mark.extended
def test_emulated_34_http_endpoints_match_stock() -> None:
    stock_34 = require_stock_34()
    with start_server(str(stock_34.etcd)) as stock:
        theirs = answers(stock.client_port)
    with start_server(extra_flags=["--emulated-version=3.4"]) as server:
        ours = answers(server.client_port)
    assert theirs.pop("version") == {"etcdserver": "3.4.23", "etcdcluster": "3.4.0"}
    assert ours.pop("version") == {"etcdserver": "3.4.33", "etcdcluster": "3.4.0"}
    assert ours == theirs


@pytest.mark.parametrize(
    ("version", "snapshot_count", "pre_vote"),
    [
        ("3.2", 100_000, False),
        ("3.4", 100_000, False),
        ("3.5", 100_000, True),
        ("3.6", 10_000, True),
        ("3.7", 10_000, True),
    ],
)
def test_defaults_follow_emulated_version(
    version: str, snapshot_count: int, pre_vote: bool
) -> None:
    made = load([f"--emulated-version={version}"], {}, NO_LOG)
    assert (made.snapshot_count, made.pre_vote) == (snapshot_count, pre_vote)
    given = load(
        [f"--emulated-version={version}", "--snapshot-count=7", "--pre-vote=true"], {}, NO_LOG
    )
    assert (given.snapshot_count, given.pre_vote) == (7, True)


async def test_data_of_a_later_version_is_served_at_that_version(tmp_path: Path) -> None:
    async def versions_after(**more: str) -> tuple[str, str]:
        async with Member(config_of(tmp_path, unsafe_no_fsync=True, **more)) as member:
            await async_wait_until(lambda: member.server.state.cluster.version)
            return member.config.version.short, member.server.state.cluster.version.short

    assert await versions_after() == ("3.6", "3.6")
    async with Member(config_of(tmp_path, unsafe_no_fsync=True, emulated_version="3.7")) as member:
        await async_wait_until(lambda: member.server.state.cluster.version.short == "3.7")
    assert await versions_after() == ("3.7", "3.7")
    with pytest.raises(DowngradeError, match=r"pass --emulated-version=3\.7"):
        await versions_after(emulated_version="3.6")
    async with Member(config_of(tmp_path)) as member, Client(member.client_urls) as client:
        await client.maintenance.downgrade_enable("3.6")
    assert (await versions_after())[0] == "3.6"
