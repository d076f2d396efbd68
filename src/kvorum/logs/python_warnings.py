"""Routes Python warnings to the server log, whose format they would otherwise break."""

import os
import warnings

from kvorum.logs.logger import Level, Logger, short_path


def route_warnings(logger: Logger) -> None:
    """Send all warnings to `logger`. Only for programs that own their process."""

    def show(
        message: Warning | str,
        category: type[Warning],
        filename: str,
        lineno: int,
        file: object = None,
        line: str | None = None,
    ) -> None:
        fields = {"category": category.__name__, "warning": str(message)}
        logger.emit(Level.WARN, "Python warning", fields, caller=f"{short_path(filename)}:{lineno}")

    warnings.showwarning = show
    os.environ["PYTHONWARNINGS"] = "ignore"  # for worker processes, which share our stderr
