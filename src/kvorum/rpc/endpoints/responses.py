"""Standard responses, as Go's net/http writes them."""

import json
import posixpath
from typing import Any, Final
from urllib.parse import quote, unquote

from kvorum.rpc.http.messages import TEXT, HttpRequest, HttpResponse

NOSNIFF: Final = ("x-content-type-options", "nosniff")
HTML: Final = "text/html; charset=utf-8"


def error(status: int, text: str, *extra: tuple[str, str]) -> HttpResponse:
    """Return an error response with one line of text."""
    return HttpResponse(status, f"{text}\n".encode(), TEXT, (NOSNIFF, *extra))


NOT_FOUND: Final = error(404, "404 page not found")


def not_allowed(method: str) -> HttpResponse:
    """Return the 405 response of an endpoint that allows only `method`."""
    return error(405, "Method Not Allowed", ("allow", method))


def as_json(value: Any) -> bytes:
    text = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    return text.encode(errors="backslashreplace")  # an argument's invalid byte as a JSON escape


BAD_REQUEST: Final = HttpResponse(400, b"400 Bad Request")


def clean_path(request: HttpRequest) -> tuple[str, HttpResponse | None]:
    """Return the decoded path, and a redirect or error if it is not canonical (`//health`)."""
    path = unquote(request.path, errors="replace")
    if path == "*":  # OPTIONS, or half of an HTTP/2 preface
        return path, BAD_REQUEST
    cleaned = posixpath.normpath("/" + path.lstrip("/"))
    if path.endswith("/") and cleaned != "/":
        cleaned += "/"
    if cleaned == path:
        return path, None
    return path, moved(cleaned, request.method)


def moved(path: str, method: str) -> HttpResponse:
    """Return a 301 redirect, with an HTML body for GET and HEAD."""
    where = quote(path)
    if method not in {"GET", "HEAD"}:
        return HttpResponse(301, b"", content_type="", extra=(("location", where),))
    body = f'<a href="{where}">Moved Permanently</a>.\n\n'.encode()
    return HttpResponse(301, body, HTML, (("location", where),))
