"""Clusters that have the same cluster and member IDs."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from kvorum import Etcd
from tests.support.servers import Server, start_server

PEER_URL = "http://127.0.0.1:1"
FLAGS = [f"--initial-advertise-peer-urls={PEER_URL}", f"--initial-cluster=m1={PEER_URL}"]


@dataclass(frozen=True)
class Twin:
    server: Server
    etcd: Etcd[str]

    @property
    def revision(self) -> int:
        return self.etcd.call(lambda client: client.kv.get(b"\0", count_only=True)).header.revision

    def compact(self) -> None:
        revision = self.revision
        self.etcd.call(lambda client: client.kv.compact(revision))


@contextmanager
def start_twin(kind: str = "kvorum", data_dir: Path | None = None) -> Iterator[Twin]:
    with (
        start_server(kind, extra_flags=FLAGS, data_dir=data_dir) as server,
        Etcd([server.target], timeout_s=60) as etcd,
    ):
        yield Twin(server, etcd)
