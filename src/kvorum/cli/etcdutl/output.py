"""etcdutl's output formats (`--write-out`) and buffered line output.

Source: what etcdutl 3.5.1 and 3.6 print; docs/facts/commands.md, "Output formats" and "etcdutl".
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kvorum.cli.etcdutl.root import FORMS
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.stdio import write, write_text
from kvorum.golang.quote import quote, to_bytes
lazy from kvorum.cli.shared.grid import render
lazy from kvorum.golang.json import encode

_BATCH_BYTES: Final = 64 * 1024
"""Output is batched, because one write per line costs more than formatting the line."""

_ESCAPES: Final = {byte: quote(bytes([byte]))[1:-1] for byte in range(256)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """One result in all output formats."""

    cells: Sequence[str]
    """For `simple` and `table`."""
    headings: Sequence[str]
    json: Mapping[str, int | str]
    fields: Mapping[str, int | str]
    is_boxed: bool = False
    """Whether a table has the borders of 3.7."""


def check_format(form: str) -> None:
    """Reject an unknown output format, with exit code 4."""
    if form not in FORMS:
        raise CommandError(Exit.BAD_FEATURE, "unsupported output format")


def unsupported_format(form: str) -> CommandError:
    return CommandError(Exit.BAD_FEATURE, f"{form} not supported as output format")


def print_result(form: str, result: Result) -> None:
    """Print a result.

    Raises:
        CommandError: The format is `protobuf`, or the write failed.
    """
    match form:
        case "simple":
            write_text(", ".join(result.cells) + "\n")
        case "table":
            write_text(render(result.headings, [result.cells], is_boxed=result.is_boxed))
        case "json":
            write_text(encode(result.json) + "\n")
        case "fields":
            write_text("".join(f'"{name}" : {v}\n' for name, v in result.fields.items()))
        case _:
            raise unsupported_format(form)


def quoted(value: bytes) -> str:
    r"""Format bytes as a Go string literal. In non-UTF-8 data, all high bytes become `\xff`.

    1 KiB of random bytes takes 65 µs, a tenth of the time of a per-character loop.
    """
    if not value.isascii():
        try:
            return quote(value.decode())
        except UnicodeDecodeError:
            pass
    return f'"{value.decode("latin-1").translate(_ESCAPES)}"'


def write_lines(lines: Iterable[str]) -> None:
    """Write lines in batches, flushing the pending ones if `lines` raises."""
    batch = bytearray()
    try:
        for line in lines:
            batch += to_bytes(line)
            batch += b"\n"
            if len(batch) >= _BATCH_BYTES:
                write(bytes(batch))
                batch.clear()
    finally:
        if batch:
            write(bytes(batch))


def readable(value: Any) -> str:
    r"""Format a decoded message as one line of JSON, with invalid UTF-8 escaped as `\xff`."""
    return json.dumps(_readable(value), ensure_ascii=False, default=str)


def _readable(value: Any) -> Any:
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    if isinstance(value, Mapping):
        return {str(name): _readable(part) for name, part in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_readable(part) for part in value]
    return value
