"""A fake peer API client and a recording logger."""

from collections.abc import Sequence
from typing import Any

from kvorum.logs.logger import Event, Logger
from kvorum.server.interfaces.clients import LeaseTtl
from kvorum.server.interfaces.peers import DatabaseState, DefragReason, PeerError, PeerRefusedError


class Events(list[Event]):
    """Recorded log events."""

    @property
    def messages(self) -> list[str]:
        return [event.message for event in self]

    def fields_of(self, message: str) -> dict[str, Any]:
        """The fields of the last line with this message."""
        return dict(next(e.fields for e in reversed(self) if e.message == message))


def recording_log() -> tuple[Logger, Events]:
    events = Events()
    return Logger(events.append), events


class FakePeerApi:
    """Responses by peer URL. A peer without one is unreachable; an exception is raised."""

    def __init__(self) -> None:
        self.versions_by_url: dict[str, str] = {}
        self.hashes_by_url: dict[str, dict[str, Any] | Exception] = {}
        self.renewals: list[int | Exception] = []
        """The leader's responses to successive renewals."""
        self.ttls: list[LeaseTtl | Exception] = []
        self.promotions: list[Exception | None] = []
        self.databases: dict[str, DatabaseState | Exception | None] = {}
        """None: a stock member."""
        self.reasons: list[DefragReason] = []
        """The reasons of the requested defragmentations."""
        self.called_urls: list[str] = []
        """The URLs of the leaders that received a request."""

    async def versions(self, urls: Sequence[str]) -> dict[str, str]:
        if urls[0] not in self.versions_by_url:
            raise PeerError("connection refused")
        return {"etcdserver": self.versions_by_url[urls[0]], "etcdcluster": "not_decided"}

    async def hash_kv(self, urls: Sequence[str], revision: int) -> dict[str, Any]:
        return _return_or_raise(self.hashes_by_url.get(urls[0], PeerError("connection refused")))

    async def lease_renew(self, urls: Sequence[str], lease_id: int) -> int:
        self.called_urls.append(urls[0])
        return _return_or_raise(self.renewals.pop(0))

    async def lease_time_to_live(
        self, urls: Sequence[str], lease_id: int, *, with_keys: bool
    ) -> LeaseTtl:
        self.called_urls.append(urls[0])
        return _return_or_raise(self.ttls.pop(0))

    async def promote(self, urls: Sequence[str], member_id: int, token: str) -> None:
        self.called_urls.append(urls[0])
        _return_or_raise(self.promotions.pop(0))

    async def database(self, urls: Sequence[str], reason: DefragReason | None) -> DatabaseState:
        if reason is not None:
            self.reasons.append(reason)
        return _return_or_raise(
            self.databases[urls[0]] or PeerRefusedError(404, "404 page not found")
        )

    def close(self) -> None:
        """There is nothing to release."""


def _return_or_raise[T](answer: T | Exception) -> T:
    if isinstance(answer, Exception):
        raise answer
    return answer
