"""Runs of `kvorum` that are broken off or waited for, and the new members that they ask for."""

from __future__ import annotations

import re
import shlex
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from tests.cluster import Cluster
from tests.runbook.operating import KVORUM, STATE
from tests.servers import server_environment

RUN_S = 120.0
POLL_S = 0.01


class Run:
    """A run that is going on; what it has told is in a file."""

    def __init__(self, folder: Path, *words: str, env: Mapping[str, str] | None = None) -> None:
        self.log_path = folder / f"run{time.monotonic_ns()}"
        with self.log_path.open("wb") as log:
            self.process = subprocess.Popen(
                [*KVORUM, *words], env=server_environment(env) | STATE, stdout=log, stderr=log
            )

    @property
    def text(self) -> str:
        return self.log_path.read_text()

    def wait_told(self, text: str) -> bool:
        """Return when it has told `text`; False: it has ended without."""
        give_up = time.monotonic() + RUN_S
        while text not in self.text:
            if self.process.poll() is not None:
                return text in self.text
            assert time.monotonic() < give_up, f"nothing of {text!r}: {self.text}"
            time.sleep(POLL_S)
        return True

    def kill(self) -> None:
        """`kill -9`."""
        self.process.kill()
        self.process.wait()

    def wait_done(self) -> None:
        assert self.process.wait(RUN_S) == 0, self.text

    def command_of(self, name: str) -> list[str]:
        """The command line that it prints for a new member."""
        assert self.wait_told(f"Start {name}"), self.text
        assert self.wait_told("--initial-cluster-state=existing"), self.text
        (found,) = re.findall(rf"(etcd \\\n  --name={name} (?:.*\\\n)*.*\n)", self.text)
        return shlex.split(found.replace("\\\n", ""))


@contextmanager
def runs_in(folder: Path) -> Iterator[Callable[..., Run]]:
    """What begins runs; those that have not ended are killed in the end."""
    begun: list[Run] = []

    def begin(*words: str, env: Mapping[str, str] | None = None) -> Run:
        begun.append(Run(folder, *words, env=env))
        return begun[-1]

    try:
        yield begin
    finally:
        for run in begun:
            run.kill()


def start_as_told(cluster: Cluster, kind: str, told: Sequence[str]) -> int:
    """Start a new member with the flags that a run has printed; its index in the cluster."""
    flags = dict(word.split("=", 1) for word in told[1:])
    peers, clients = (urlsplit(flags[f"--listen-{who}-urls"]) for who in ("peer", "client"))
    assert peers.hostname
    assert peers.port
    assert clients.port
    index = cluster.add_server(
        kind, state="existing", peer_port=peers.port, advertised=peers.geturl()
    )
    member = cluster.members[index]
    member.name, member.host, member.client_port = flags["--name"], peers.hostname, clients.port
    # In a folder of the test's own, whatever the command says.
    member.data_dir = cluster.folder / member.name
    member.extra_flags += [word for word in told[1:] if not word.startswith("--data-dir=")]
    cluster.start(index)
    return index
