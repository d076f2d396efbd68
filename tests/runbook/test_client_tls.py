"""Clients of a secured cluster.

Promises C3, C6 and B6: docs/facts/promises.md, "Securing" and "Backups".
"""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from kvorum.client import Client, TlsOptions
from tests.support.certificates import Certificates
from tests.support.cluster import Cluster
from tests.support.commands import CLIENTS, etcdctl, output_of
from tests.support.params import extended

HOSTS = ("127.0.0.2", "127.0.0.3", "127.0.0.4")


@pytest.fixture
def cluster(certificates: Certificates, tmp_path: Path) -> Iterator[Cluster]:
    """Three members, each with a certificate for its own address alone."""
    started = Cluster(tmp_path / "cluster", ["kvorum"] * len(HOSTS))
    started.folder.mkdir()
    for host in HOSTS:
        pair = certificates.pair(host, hosts=(host,))
        flags = certificates.flags(pair)
        started.add_server("kvorum", host=host, client_schemes=("http", "https"), flags=flags)
    with closing(started):
        started.start()
        started.wait_healthy()
        yield started


def files(certificates: Certificates) -> list[str]:
    pair = certificates.client
    return [f"--cacert={certificates.ca}", f"--cert={pair.cert}", f"--key={pair.key}"]


@pytest.mark.parametrize("client", CLIENTS)
def test_C3_B6_etcdctl_uses_mutual_tls(
    client: str, cluster: Cluster, certificates: Certificates, tmp_path: Path
) -> None:
    """etcdctl --endpoints=https://… --cacert=… --cert=… --key=… member list; snapshot save FILE"""
    first = cluster.members[0]
    at_first = f"--endpoints={first.secure_url}"
    listed = output_of(at_first, *files(certificates), "member", "list", client=client)
    assert len(listed.splitlines()) == len(HOSTS)
    file = tmp_path / "snapshot.db"
    output_of(at_first, *files(certificates), "snapshot", "save", str(file), client=client)
    assert file.stat().st_size
    quick = ("--command-timeout=2s", "--dial-timeout=2s", "get", "k")
    stranger = files(certificates.other)
    assert etcdctl(at_first, *stranger, *quick, client=client).returncode != 0


@pytest.mark.parametrize("client", ["kvorum", *map(extended, CLIENTS[1:])])
def test_C6_etcdctl_fails_over_between_tls_endpoints(
    client: str, cluster: Cluster, certificates: Certificates
) -> None:
    endpoints = ",".join(member.secure_url for member in cluster.members)
    at_all = (f"--endpoints={endpoints}", *files(certificates))
    cluster.kill(0)
    cluster.wait_leader()
    assert output_of(*at_all, "put", "k", "v", client=client) == "OK\n"
    assert output_of(*at_all, "get", "k", "--print-value-only", client=client) == "v\n"


async def test_C6_client_watch_fails_over_between_tls_endpoints(
    cluster: Cluster, certificates: Certificates
) -> None:
    pair = certificates.client
    tls = TlsOptions(ca_file=str(certificates.ca), cert_file=str(pair.cert), key_file=str(pair.key))
    urls = [member.secure_url for member in cluster.members]
    told: list[bytes] = []
    async with Client(urls, tls=tls) as client, client.watch(b"k") as watch:
        await client.kv.put(b"k", b"before")
        cluster.kill(0)
        await asyncio.to_thread(cluster.wait_leader)
        await client.kv.put(b"k", b"after")
        async for response in watch:
            told += [event.kv.value for event in response.events]
            if told[-1:] == [b"after"]:
                break
    assert told == [b"before", b"after"]
