"""The URL of a backup store, which is printed without its password."""

from __future__ import annotations

import re
from typing import Final, Self
from urllib.parse import quote, unquote

MASK: Final = "***"
_PASSWORD: Final = re.compile(r"://[^:/\[]*:(?!\d+/)(.+)@", re.DOTALL)
"""It extends to the last `@`, because users do not escape `/` and `@`. A port is no password."""


class StoreUrl(str):
    """A URL whose text has `MASK` for the password, so that no message can leak it."""

    __slots__ = ("password", "unmasked")
    password: str
    unmasked: str

    def __new__(cls, url: str) -> Self:
        found = _PASSWORD.search(url)
        text = f"{url[: found.start(1)]}{MASK}{url[found.end(1) :]}" if found else url
        self = super().__new__(cls, text)
        self.password, self.unmasked = found[1] if found else "", url
        return self

    def mask(self, message: str) -> str:
        """Remove the password from a library's message.

        A library may have escaped or unescaped it, or taken a part of it for a host, port or path.
        So each of its words is masked.
        """
        plain = unquote(self.password)
        words = {self.password, plain, quote(plain, safe="", errors="replace")} - {""}
        words |= {part for word in words for part in re.findall(r"\w+", word)}
        if not words:
            return message
        choices = "|".join(map(re.escape, sorted(words, key=len, reverse=True)))
        return re.sub(rf"(?i)(?<!\w)(?:{choices})(?!\w)", MASK, message)
