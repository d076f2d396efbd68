"""Picks one of a member's peer URLs."""

from collections.abc import Sequence


class UrlPicker:
    """Sticks to one URL, and moves to the next after a failure, like stock's picker."""

    __slots__ = ("_at", "urls")

    def __init__(self, urls: Sequence[str]) -> None:
        self.urls = tuple(urls)
        self._at = 0

    def pick(self) -> str:
        urls = self.urls  # read once: another thread may replace it
        return urls[self._at % len(urls)]

    def failed(self, url: str) -> None:
        """Move on from a failed `url`, unless another caller already has."""
        if url == self.pick():
            self._at += 1
