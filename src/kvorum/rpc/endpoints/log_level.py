"""`PUT /config/local/log`: changes the log level at runtime.

    curl -X PUT http://127.0.0.1:2379/config/local/log -d '{"Level":"DEBUG"}'

Source: responses of 3.4.23; etcd removed the endpoint in 3.5.
"""

import json
from collections.abc import Callable, Mapping
from typing import Any, Final

from kvorum.logs.logger import Level, Logger
from kvorum.rpc.endpoints.responses import as_json, not_allowed
from kvorum.rpc.http.messages import JSON, HttpRequest, HttpResponse

PATH: Final = "/config/local/log"
LEVELS: Final[Mapping[str, Level]] = {
    **{level.name: level for level in Level},
    "CRITICAL": Level.DPANIC,
    "WARNING": Level.WARN,
    "NOTICE": Level.INFO,
    "TRACE": Level.DEBUG,
}
"""Accepted names: those of etcd up to 3.4, and those of `--log-level`."""


class LogLevel:
    """Serves requests to change the level of `log`.

    Args:
        changed: called with the new level.
    """

    def __init__(self, log: Logger, changed: Callable[[Level], None] | None = None) -> None:
        self._log = log
        self._changed = changed

    async def handle(self, request: HttpRequest) -> HttpResponse:
        if request.method != "PUT":
            return not_allowed("PUT")
        try:
            document = json.loads(request.body)
        except ValueError:
            return _refusal("Invalid json body")
        if not isinstance(document, dict):
            return _refusal("Invalid json body")
        name = _member(document, "level")
        level = LEVELS.get(name.upper()) if isinstance(name, str) else None
        if level is None:
            return _refusal(f"Invalid log level {name}")
        self._log.set_level(level)
        if self._changed is not None:
            self._changed(level)
        self._log.warn("log level changed", log_level=level.name.lower())
        return HttpResponse(204, b"", content_type="")


def _member(values: dict[str, Any], name: str) -> Any:
    """Look up a JSON object's member case-insensitively, as Go's decoder does."""
    return next((value for key, value in values.items() if key.lower() == name), "")


def _refusal(text: str) -> HttpResponse:
    return HttpResponse(400, as_json({"message": text}), JSON)
