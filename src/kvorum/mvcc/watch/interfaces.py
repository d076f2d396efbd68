"""The interfaces and limits of the watch package.

The store is a `History`, and an RPC stream is a `StreamSink`.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

lazy from kvorum.errors import WireError

MIB = 1 << 20


class History(Protocol):
    """The store, as watchers use it."""

    @property
    def revision(self) -> int:
        """The current revision."""

    @property
    def compact_revision(self) -> int:
        """The oldest readable revision."""

    def rows_between(self, start: int, end: int) -> Iterable[list[tuple[bytes, bytes]]]:
        """Yield the row keys and stored values of the revisions `[start, end]`, in chunks."""

    def rows_of_range(
        self, key: bytes, end: bytes, start: int, count_max: int, keys_max: int
    ) -> tuple[Iterable[list[tuple[bytes, bytes]]] | None, int]:
        """Like `rows_between`, from `start` to the current revision, but only of a watch's keys.

        Returns:
            The chunks, to be read before the next write, or None if the range has more than
                `count_max` keys and rows, or reaches `keys_max` keys; and how many were visited.
        """

    def kv_at(self, key: bytes, revision: int) -> bytes | None:
        """Return the encoded KeyValue of `key` at `revision`, or None."""


class StreamSink(Protocol):
    """The receiver of a stream's responses. It is only called on the event loop."""

    def send(self, message: bytes) -> bool:
        """Accept an encoded WatchResponse. It is never dropped.

        Return False for backpressure: no events follow until the owner calls
        `WatchStream.writable()`. Must not reenter the stream or hub. The same object may be passed
        repeatedly, and to several sinks.
        """

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        """Accept a large WatchResponse as `send` does. Each part consists of whole fields."""

    def fail(self, error: WireError) -> None:
        """End the call with an error. The stream is already closed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchLimits:
    """The limits of a member's watches."""

    watchers_per_stream_max: int = 1_000_000
    """Further create requests are rejected."""

    filters_max: int = 1_000
    """A create request with more is rejected. Two kinds exist, but a message can hold millions."""

    fragment_bytes_max: int = 1_572_864 + 524_288
    """The size limit of a fragment, unless one event exceeds it.

    In stock it is `--max-request-bytes` plus gRPC's overhead.
    """

    response_bytes_max: int = MIB
    """Revisions are batched into one response up to this size.

    A larger revision is sent whole, unless the watcher asked for fragments.
    """

    window_bytes_max: int = MIB // 4
    """A sync round stops reading once its events have this size, which bounds time and memory."""

    read_bytes_max: int = MIB
    rows_per_round_max: int = 1_000
    """It also stops at these bytes or rows, including those that no watcher wants."""

    revisions_per_lookup_row: int = 4
    """A key or row of a lookup costs about as much as sweeping this many revisions."""

    work_per_round_max: int = 10_000
    """A sync round ends at this work: one for each event matched to a group, and per KiB copied."""

    progress_per_round_max: int = 1_000
    """Periodic progress notifications per sync round."""
