"""Key and value lines of the simple output format."""

from __future__ import annotations


def key_lines(key: bytes, value: bytes, *, is_hex: bool, value_only: bool = False) -> bytes:
    r"""Format a key and value, raw or (with `is_hex`) as `\x61`."""
    last = _shown(value, is_hex) + b"\n"
    return last if value_only else _shown(key, is_hex) + b"\n" + last


def _shown(value: bytes, is_hex: bool) -> bytes:
    return b"".join(b"\\x%02x" % byte for byte in value) if is_hex else value
