"""`/metrics`."""

import gzip
from collections.abc import Callable, Sequence
from typing import Final

from kvorum.rpc.http.messages import HttpRequest, HttpResponse
from kvorum.rpc.metrics.exposition import CONTENT_TYPE, render
from kvorum.rpc.metrics.families import FAMILIES
from kvorum.server.interfaces.metrics import Labelled, Value, Values

GZIP_LEVEL: Final = 1
"""The text is about 100 KB and mostly zeros: the fastest level shrinks it tenfold."""
_CODES: Final = (200, 500, 503)

Source = Callable[[], Values]


class MetricsEndpoint:
    """Serves `/metrics` from its sources.

    Cost: 2 ms for 1,000 series, 4 ms for 3,000 (`--metrics=extensive`), including compression.
    """

    def __init__(self, sources: Sequence[Source]) -> None:
        self._sources = tuple(sources)
        self._counts = dict.fromkeys(_CODES, 0)

    def handle(self, request: HttpRequest) -> HttpResponse:
        try:
            body = self._render()
        except Exception:
            self._counts[500] += 1
            raise
        self._counts[200] += 1
        if "gzip" in request.header(b"accept-encoding"):
            packed = gzip.compress(body, GZIP_LEVEL, mtime=0)
            return HttpResponse(200, packed, CONTENT_TYPE, (("content-encoding", "gzip"),))
        return HttpResponse(200, body, CONTENT_TYPE)

    def _render(self) -> bytes:
        values: dict[str, Value | Labelled] = {
            "promhttp_metric_handler_requests_in_flight": 1,  # this one
            "promhttp_metric_handler_requests_total": {
                (str(code),): count for code, count in self._counts.items()
            },
        }
        for source in self._sources:
            values.update(source())
        return render(FAMILIES, values)
