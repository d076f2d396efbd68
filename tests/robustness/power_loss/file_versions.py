"""What a disk may hold of one file: every version that its sectors had since they were flushed."""

from bisect import bisect_right
from dataclasses import dataclass, field
from random import Random
from typing import Final

SECTOR_BYTES: Final = 512


@dataclass(frozen=True, slots=True)
class Chance:
    """Decides which versions of sectors that were not flushed have got to the disk."""

    rng: Random
    until: int | None
    """All up to this moment and none behind it; None: any of them, in any order."""
    share: float
    """How likely a sector has a new version at all, where the order is any."""

    def pick(self, moments: list[int]) -> int:
        """Which of the versions that came at these moments the disk has, from 1; 0: the flushed."""
        if self.until is not None:
            return bisect_right(moments, self.until)
        if self.rng.random() >= self.share:
            return 0
        return self.rng.choice([len(moments), self.rng.randint(1, len(moments))])


@dataclass(slots=True)
class Sector:
    """Versions since the last flush that wrote it; a moment says how old each is."""

    moments: list[int] = field(default_factory=list)
    contents: list[bytes] = field(default_factory=list)
    dirty_since: int | None = None
    """The first that the kernel would write now; None: it believes that all are written."""


class File:
    """A file as programs read it (`content`), and as the disk may have it (`image`)."""

    def __init__(self) -> None:
        self.content = bytearray()
        self._flushed = bytearray()
        self._sectors: dict[int, Sector] = {}  # by their place
        self._size_moments = [0]
        self._sizes = [0]  # the first is flushed

    def write(self, moment: int, place: int, data: bytes) -> None:
        stop = place + len(data)
        if stop > len(self.content):
            self.resize(moment, stop)
        self.content[place:stop] = data
        self._note(moment, place, stop)

    def resize(self, moment: int, size: int) -> None:
        old = len(self.content)
        if size < old:
            # Should it grow again, what was there is gone.
            self.content[size:] = bytes(old - size)
            self._note(moment, size, old)
            del self.content[size:]
        else:
            self.content.extend(bytes(size - old))
        if size != old:
            self._size_moments.append(moment)
            self._sizes.append(size)

    def _note(self, moment: int, start: int, stop: int) -> None:
        for place in range(start - start % SECTOR_BYTES, stop, SECTOR_BYTES):
            sector = self._sectors.setdefault(place, Sector())
            content = bytes(self.content[place : place + SECTOR_BYTES])
            sector.moments.append(moment)
            sector.contents.append(content.ljust(SECTOR_BYTES, b"\0"))
            if sector.dirty_since is None:
                sector.dirty_since = moment

    def flush(self, begun: int, *, succeeded: bool) -> None:
        """A flush has ended that began at the moment `begun`.

        After one that failed the kernel takes the sectors for written, and they need not be.
        """
        if succeeded:
            settled = bisect_right(self._size_moments, begun) - 1
            del self._size_moments[:settled], self._sizes[:settled]
        for place, sector in list(self._sectors.items()):
            if sector.dirty_since is None or sector.dirty_since > begun:
                continue
            count = bisect_right(sector.moments, begun)
            sector.dirty_since = sector.moments[count] if count < len(sector.moments) else None
            if succeeded:
                self._settle(place, sector.contents[count - 1])
                del sector.moments[:count], sector.contents[:count]
                if not sector.moments:
                    del self._sectors[place]

    def _settle(self, place: int, content: bytes) -> None:
        self._flushed.extend(bytes(max(0, place - len(self._flushed))))
        self._flushed[place : place + SECTOR_BYTES] = content

    def image(self, chance: Chance, journal_end: int) -> bytes:
        """What the disk may hold if the power fails now.

        Args:
            chance: for the sectors.
            journal_end: the file system has noted the sizes up to this moment.
        """
        size = self._sizes[max(0, bisect_right(self._size_moments, journal_end) - 1)]
        data = self._flushed[:size].ljust(size, b"\0")
        for place, sector in self._sectors.items():
            version = chance.pick(sector.moments)
            if version and place < size:
                data[place : place + SECTOR_BYTES] = sector.contents[version - 1]
        return bytes(data[:size])
