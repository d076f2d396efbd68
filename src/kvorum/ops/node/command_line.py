"""Parsing of a running member's command line."""

import json
from collections.abc import Sequence
from pathlib import PurePath


def flags_of(args: Sequence[str]) -> dict[str, str]:
    """Return the flags of an `etcd` command line with their values; the last occurrence wins."""
    flags = {}
    for word, following in zip(args, [*args[1:], ""], strict=False):
        if word.startswith("-"):
            name, has_value, value = word.lstrip("-").partition("=")
            next_is_flag = following.startswith("-") and not following[1:].isdigit()
            flags[name] = value if has_value or next_is_flag else following
    return flags


def is_kvorum(args: Sequence[str]) -> bool:
    """Return whether a command line is that of Kvorum's `etcd`, which is a Python program."""
    return bool(args) and PurePath(args[0]).name.startswith("python")


def command_line_of(variables: bytes) -> list[str]:
    """Return a member's command line from its `/debug/vars`; empty if it is not there."""
    try:
        return [str(word) for word in json.loads(variables)["cmdline"]]
    except ValueError, KeyError, TypeError:
        return []
