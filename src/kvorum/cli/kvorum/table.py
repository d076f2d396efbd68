"""Plain-text tables with a header row."""

from collections.abc import Iterable, Sequence

from kvorum.cli.shared.stdio import escape


def format_table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Return left-aligned columns, with control characters in cells escaped."""
    lines = [[escape(str(cell), keep="") for cell in row] for row in (header, *rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "\n".join(
        "  ".join(map(str.ljust, line, widths, strict=False)).rstrip() for line in lines
    )
