"""Stock's verdict on some settings, and Kvorum's. Every URL is a free port of the loopback."""

import json
import re
import subprocess
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from kvorum.cli.etcd.flags import Exit, load
from kvorum.embed.bootstrap import initial_cluster
from kvorum.embed.startup_log import start_fields
from kvorum.errors import ConfigError
from kvorum.logs.logger import Event, Logger
from tests.support.servers import free_port
from tests.support.stock import require_stock

START_S_MAX = 30
_STARTED = ("now serving peer/client/metrics", "ready to serve client requests")
_PAGE = (Path(__file__).parents[2] / "docs/reference/configuration.md").read_text(encoding="utf-8")
STRICTER = _PAGE.partition("## Stricter than etcd")[2].partition("\n## ")[0]


class Verdict(NamedTuple):
    """`refusal` is empty if the member starts. `fields` are of `starting an etcd server`."""

    refusal: str
    fields: Mapping[str, Any]
    log: str


def own_urls() -> dict[str, str]:
    client, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    return {
        "name": "m",
        "listen-client-urls": client,
        "advertise-client-urls": client,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
    }


def is_documented(flag: str, refusal: str) -> bool:
    """Whether the manual lists this refusal among those that stock does not make."""
    rows = re.findall(r"(?m)^\| (.*) \| .* \| `(.*)` \|$", STRICTER)
    name = flag.removeprefix("experimental-")
    return any(
        (f"{name}`" in flags or "`" not in flags) and words in refusal for flags, words in rows
    )


def of_stock(version: str, argv: Sequence[str], environ: Mapping[str, str] = {}) -> Verdict:
    lines, fields = [], {}
    with (
        TemporaryDirectory() as folder,
        subprocess.Popen(
            [require_stock(version).etcd, *argv],
            cwd=folder,
            env=environ,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
        ) as process,
    ):
        timer = threading.Timer(START_S_MAX, process.kill)
        timer.start()
        try:
            assert process.stdout is not None
            for line in process.stdout:
                lines.append(line)
                if "starting an etcd server" in line:
                    fields = json.loads(line[line.index("{") :])
                if any(text in line for text in _STARTED):
                    return Verdict("", fields, "".join(lines))
            assert process.wait() > 0, "".join(lines)
        finally:
            timer.cancel()
            process.kill()
    return Verdict("".join(lines)[-600:] or "exit", fields, "".join(lines))


def of_kvorum(argv: Sequence[str], environ: Mapping[str, str] = {}) -> Verdict:
    """Without a process: all but what needs a socket or a file."""
    events: list[Event] = []
    try:
        config = load(argv, dict(environ), Logger(events.append))
        if not Path(config.data_path).exists():
            initial_cluster(config)
        fields = {name.replace("_", "-"): value for name, value in start_fields(config).items()}
    except (Exit, ConfigError) as error:
        return Verdict(str(error), {}, "")
    log = "\n".join(f"{event.message} {event.fields}" for event in events)
    return Verdict("", json.loads(json.dumps(fields)), log)
