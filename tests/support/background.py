"""`kvorum` commands in the background, and the new members that they ask the operator to start."""

import re
import shlex
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from tests.support.cluster import Cluster
from tests.support.ops_cli import KVORUM, STATE
from tests.support.servers import server_environment
from tests.support.waiting import wait_until

RUN_S = 120.0
POLL_S = 0.01


class Run:
    """A running command, whose output goes to a file."""

    def __init__(
        self,
        folder: Path,
        *words: str,
        env: Mapping[str, str] | None = None,
        prefix: Sequence[str] = (),
    ) -> None:
        self.log_path = folder / f"run{time.monotonic_ns()}"
        with self.log_path.open("wb") as log:
            self.process = subprocess.Popen(
                [*prefix, *KVORUM, *words],
                env=server_environment(env) | STATE,
                stdout=log,
                stderr=log,
            )

    @property
    def text(self) -> str:
        return self.log_path.read_text()

    def wait_for_output(self, text: str) -> bool:
        """Wait until it prints `text` or exits, and return whether it printed it."""
        wait_until(
            lambda: text in self.text or self.process.poll() is not None,
            lambda: f"no {text!r} in: {self.text}",
            timeout_s=RUN_S,
            interval_s=POLL_S,
        )
        return text in self.text

    def kill(self) -> None:
        """`kill -9`."""
        self.process.kill()
        self.process.wait()

    def wait_done(self) -> None:
        assert self.process.wait(RUN_S) == 0, self.text

    def command_of(self, name: str) -> list[str]:
        """The command line that it prints for a new member."""
        assert self.wait_for_output(f"Start {name}"), self.text
        assert self.wait_for_output("--initial-cluster-state=existing"), self.text
        (found,) = re.findall(rf"(\S*etcd \\\n  --name={name} (?:.*\\\n)*.*\n)", self.text)
        return shlex.split(found.replace("\\\n", ""))


@contextmanager
def background_runs(folder: Path) -> Iterator[Callable[..., Run]]:
    """Yield a function that starts a `Run`. All of them are killed when the block ends."""
    begun: list[Run] = []

    def begin(*words: str, **options: Any) -> Run:
        begun.append(Run(folder, *words, **options))
        return begun[-1]

    try:
        yield begin
    finally:
        for run in begun:
            run.kill()


def start_with_printed_flags(cluster: Cluster, kind: str, told: Sequence[str]) -> int:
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
