"""A running `kvorum console`, and requests to it."""

import http.client
import json
import signal
import ssl
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from tests.support.ops_cli import KVORUM
from tests.support.programs import start_program
from tests.support.servers import Response

DEADLINE_S = 120.0
CHROMIUM_FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking"]


class Reply(Response):
    @property
    def lines(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.body.split(b"\n") if line]

    @property
    def error(self) -> tuple[int, str]:
        return self.status, self.lines[-1]["error"]["kind"]


@dataclass
class Console:
    url: str
    """As printed, with the token."""
    ca: Path | None = None
    largest_bytes: int = 0
    """Of all responses so far."""

    @property
    def origin(self) -> str:
        return self.url.partition("/#")[0]

    @property
    def token(self) -> str:
        return self.url.partition("#token=")[2]

    @contextmanager
    def open(
        self, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> Iterator[http.client.HTTPResponse]:
        """GET, or POST a body. The token is sent unless `headers` has an empty Authorization."""
        address = urlsplit(self.url).netloc
        connection = http.client.HTTPConnection(address, timeout=DEADLINE_S)
        if self.ca:
            context = ssl.create_default_context(cafile=self.ca)
            connection = http.client.HTTPSConnection(address, timeout=DEADLINE_S, context=context)
        given = {"Authorization": f"Bearer {self.token}", **(headers or {})}
        with closing(connection):
            sent = {name: value for name, value in given.items() if value}
            connection.request("GET" if body is None else "POST", path, body, sent)
            with connection.getresponse() as response:
                yield response

    def request(
        self, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> Reply:
        with self.open(path, body, headers) as response:
            reply = Reply(response.status, response.headers, response.read())
        self.largest_bytes = max(self.largest_bytes, len(reply.body))
        return reply

    def post(self, name: str, /, **arguments: object) -> Reply:
        return self.request(f"/api/{name}", json.dumps(arguments).encode())

    def call(self, name: str, /, **arguments: object) -> dict[str, Any]:
        """The last document of a request that must succeed."""
        last = self.post(name, **arguments).lines[-1]
        assert "error" not in last, last
        return last


@contextmanager
def start_console(
    *flags: str, program: Sequence[str] = KVORUM, env: Mapping[str, str] | None = None
) -> Iterator[Console]:
    """In the end it must stop cleanly on SIGTERM, and have logged nothing."""
    command = [*program, "console", "--listen=127.0.0.1:0", *flags]
    with (
        tempfile.TemporaryFile() as log,
        start_program(*command, stdout=subprocess.PIPE, stderr=log, env=env) as process,
    ):
        assert process.stdout is not None
        if line := process.stdout.readline().decode():
            yield Console(line.split()[-1])
            process.send_signal(signal.SIGTERM)
        process.wait(DEADLINE_S)
        log.seek(0)
        logged = log.read().decode()
        assert (process.returncode, logged) == (0, ""), logged
