"""moto's S3 server, which can be told to be unwell.

    python -m tests.robustness.unwell_s3 -H 127.0.0.1 -p PORT

While the file that `MOOD_VARIABLE` names has a word of `MOODS`, requests are answered accordingly.
To have it hang, stop the process (SIGSTOP).
"""

import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

MOOD_VARIABLE: Final = "KVORUM_S3_MOOD"
MOODS: Final = {
    "busy": ("503 Slow Down", "SlowDown", "Please reduce your request rate."),
    "full": ("403 Forbidden", "QuotaExceeded", "The bucket is full."),
    "strict": ("403 Forbidden", "AccessDenied", "Access Denied"),
}
"""The status, and the code and the text of its error. `cut` breaks answers off in the middle."""
CUT: Final = "cut"
CUT_BYTES: Final = 100

Application = Callable[[dict[str, Any], Callable[..., Any]], Iterable[bytes]]


class Unwell:
    """Stands before the application of the server."""

    def __init__(self, well: Application, mood: Path) -> None:
        self._well, self._mood = well, mood

    def __call__(self, environ: dict[str, Any], start: Callable[..., Any]) -> Iterable[bytes]:
        mood = self._mood.read_text() if self._mood.exists() else ""
        if mood == CUT:
            answer = b"".join(self._well(environ, start))
            return [answer[:CUT_BYTES]]  # the head has promised more
        if mood not in MOODS or (mood == "full" and environ["REQUEST_METHOD"] != "PUT"):
            return self._well(environ, start)
        status, code, text = MOODS[mood]
        environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
        body = f"<Error><Code>{code}</Code><Message>{text}</Message></Error>".encode()
        start(status, [("Content-Type", "application/xml"), ("Content-Length", str(len(body)))])
        return [body]


def main() -> None:
    import moto.server  # noqa: PLC0415 - tests name the moods also where it is not installed

    run, mood = moto.server.run_simple, Path(os.environ[MOOD_VARIABLE])

    def run_unwell(host: str, port: int, app: Application, **options: Any) -> None:
        run(host, port, Unwell(app, mood), **options)

    moto.server.run_simple = run_unwell
    moto.server.main()


if __name__ == "__main__":
    main()
