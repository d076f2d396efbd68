"""The applied index: the apply loop advances it, and linearizable reads wait for it."""

from collections.abc import Callable, Iterator
from operator import length_hint

from kvorum.proto.raftpb import Entry


def _ignore(_index: int) -> None:
    return


class AppliedIndex:
    """How far this member has applied the Raft log.

    Attributes:
        index: the last entry of the last applied batch. It never decreases.
        on_advance: called with `index` after each batch.
    """

    def __init__(self, index: int) -> None:
        self.index = index
        self.on_advance: Callable[[int], None] = _ignore
        self._remaining: Iterator[Entry] = iter(())
        self._batch_end = index

    def iterate(self, batch: list[Entry]) -> Iterator[Entry]:
        """Return an iterator over the batch, from which `in_progress` is derived."""
        self._remaining, self._batch_end = iter(batch), batch[-1].index
        return self._remaining

    @property
    def in_progress(self) -> int:
        """The index of the entry being applied. Derived on demand, so puts pay nothing."""
        return self._batch_end - length_hint(self._remaining)

    def advance(self, index: int) -> None:
        """Record that a batch or a snapshot has been applied."""
        assert index > self.index, f"{index} is applied after {self.index}"
        self.index = index
        self.on_advance(index)
