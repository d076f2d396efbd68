"""What a handler gets: the cluster, and the validated arguments of one request."""

import asyncio
import json
import re
import secrets
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from kvorum.client import Client, TlsOptions
from kvorum.console.attempts import Attempts
from kvorum.console.mismatches import Mismatches
from kvorum.console.observer import Observer
from kvorum.errors import ConfigError
from kvorum.ops.backup.stores.store import Store
from kvorum.ops.keys.browse import REVISION_MAX, Browser, intersect, readable_ranges
from kvorum.ops.keys.measurement import Measurement, Measurements
from kvorum.ops.keys.names import parse_key
from kvorum.ops.keys.pager import Range
from kvorum.ops.status.printed_commands import PrintedCommands
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import from_key_range, prefix_range

Document = dict[str, Any]
Documents = AsyncGenerator[Document]

RESPONSE_BYTES = 400_000
"""A list ends after this much JSON, which keeps a response below 1 MB."""
PROGRESS_S = 0.2
"""The interval between progress reports."""


@dataclass(frozen=True, slots=True)
class Origin:
    """The cluster as it was when a measurement began."""

    cluster_id: str
    witness: str
    """A fingerprint of its data; see `console.witness`."""
    oldest_revision: int
    """0 for a measurement without the history."""
    name: str = field(default_factory=partial(secrets.token_hex, 4))
    """The page's links pass it as `measurement`, to get the same figures even if they are old."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Console:
    """The cluster that the console shows, and what it may do there."""

    client: Client
    browser: Browser
    tls: TlsOptions | None
    user: str
    """The etcd user that the client acts as; empty if there is none."""
    allow_writes: bool
    store: Store | None
    commands: PrintedCommands
    """For the console's own endpoints: a member's advertised URL may lead to another cluster."""
    observer: Observer
    measurements: Measurements = field(default_factory=Measurements)
    origins: WeakKeyDictionary[Measurement, Origin] = field(default_factory=WeakKeyDictionary)
    mismatches: Mismatches = field(default_factory=Mismatches)
    attempts: Attempts = field(default_factory=Attempts)


class Call:
    """One request. The accessors raise ConfigError for an invalid argument."""

    def __init__(self, console: Console, arguments: object) -> None:
        if not isinstance(arguments, dict):
            raise ConfigError("the request must be a JSON object")
        self.console, self.client, self._arguments = console, console.client, arguments

    def text(self, name: str, choices: Sequence[str] = ()) -> str:
        """Return a string; by default the first choice, or an empty one."""
        value = self._arguments.get(name, choices[0] if choices else "")
        if not isinstance(value, str) or (choices and value not in choices):
            raise ConfigError(f"{name} must be {' or '.join(choices) or 'a string'}")
        return value

    def number(self, name: str, least: int = 0) -> int:
        return _checked_number(name, self._arguments.get(name, 0), least)

    def numbers(self, name: str) -> list[int]:
        values = self._arguments.get(name, [])
        if not isinstance(values, list):
            raise ConfigError(f"{name} must be a list")
        return [_checked_number(name, value, least=0) for value in values]

    def flag(self, name: str) -> bool:
        value = self._arguments.get(name, False)
        if not isinstance(value, bool):
            raise ConfigError(f"{name} must be true or false")
        return value

    def key(self, name: str, *, required: bool = False) -> bytes:
        key = parse_key(self.text(name))
        if required and not key:
            raise ConfigError(f"the {name} must not be empty")
        return key

    async def ranges(self) -> list[Range]:
        """Return the readable ranges under the argument `prefix`, from the key `start` on."""
        keys = prefix_range(self.key("prefix"))
        readable = await readable_ranges(self.client, self.console.user, keys)
        return intersect(readable, from_key_range(self.key("start")))

    def scan(self, ranges: list[Range], *, keys_only: bool) -> AsyncGenerator[KeyValue]:
        """Yield the keys of `ranges`, throttled unless the argument `fast` is set."""
        throttled = not self.flag("fast")
        return self.console.browser.scan(ranges, keys_only=keys_only, throttled=throttled)

    def progress(self, scanned: int, total: int | None) -> Document:
        throttled = self.console.browser.throttle.is_active and not self.flag("fast")
        return {"scanned": scanned, "total": total, "throttled": throttled}

    @contextmanager
    def counting(self, ranges: list[Range]) -> Iterator[Callable[[], int | None]]:
        """Count keys in the background. The function returns their number, once it is known."""
        throttled = not self.flag("fast")
        task = asyncio.create_task(self.console.browser.count(ranges, throttled=throttled))
        try:
            yield lambda: task.result() if task.done() else None
        finally:
            if not task.cancel():  # it has ended
                task.exception()  # marks a failure as seen, or asyncio would log it


def _checked_number(name: str, value: object, least: int) -> int:
    if isinstance(value, str) and re.fullmatch(r"[0-9]{1,19}", value):
        value = int(value)  # JavaScript would round a number above 2**53
    if type(value) is not int or not least <= value < REVISION_MAX:
        raise ConfigError(f"{name} must be an integer, at least {least}")
    return value


def json_size(document: object) -> int:
    return len(json.dumps(document))
