"""The backup service's status page."""

import contextlib
import json
from datetime import UTC, datetime
from urllib.request import urlopen


def iso_ms(unix_ms: int) -> str:
    return datetime.fromtimestamp(unix_ms / 1000, UTC).isoformat()


def page(url: str) -> dict[str, object]:
    with contextlib.suppress(OSError), urlopen(url) as response:
        return dict(json.load(response))
    return {"healthy": False, "last_error": ""}
