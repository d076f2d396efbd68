"""The program and the TLS flags of a new member, from the running members' command lines."""

from __future__ import annotations

import re
import sysconfig
from collections.abc import Collection, Iterable, Sequence
from itertools import takewhile
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from kvorum.ops.cluster_status import MemberView
from kvorum.ops.command_line import flags_of, is_kvorum
from kvorum.ops.members.plan import NewMember

_SWITCH: Final = re.compile(r".*(client-cert-auth|auto-tls|skip-client-san-verification)")
_SETTING: Final = re.compile(
    r"(peer-)?(client-)?((cert|key|trusted-ca|crl)-file|cert-allowed-(cn|hostname))"
    r"|cipher-suites|tls-(min|max)-version"
)


def find_program(command_lines: Iterable[Sequence[str]], *, of_kvorum: bool) -> str:
    """Return the path of Kvorum's or stock's `etcd`. A migrated machine has both."""
    for args in command_lines:
        if is_kvorum(args) == of_kvorum:
            for word in takewhile(
                lambda word: not word.startswith("--"), args if of_kvorum else args[:1]
            ):
                if word.startswith("/") and word.endswith("/etcd"):
                    return word
    own = Path(sysconfig.get_path("scripts"), "etcd")
    return str(own) if of_kvorum and own.exists() else "etcd"


def inherit_tls(
    running: Iterable[tuple[MemberView, Sequence[str]]], new: NewMember, given: Collection[str]
) -> tuple[dict[str, str], list[str]]:
    """Return the TLS flags that the members agree on, and the others' names, apart from `given`.

    Files agree if their paths are equal, or differ only by each member's name or host.
    """
    members = [(member, _tls_flags(args)) for member, args in running if args]
    inherited, unknown = {}, []
    for name in dict.fromkeys(name for _, flags in members for name in flags if name not in given):
        values = {flags.get(name, "") for _, flags in members}
        is_shared = len(values) == 1 < len(members)
        if name.endswith("-file") and not is_shared:
            values = {_rename(flags.get(name, ""), member, new) for member, flags in members}
        if len(values) == 1:
            inherited[name] = values.pop()
        else:
            unknown.append(name)
    return inherited, unknown


def _tls_flags(args: Sequence[str]) -> dict[str, str]:
    return {
        name: value or "true"
        for name, value in flags_of(args).items()
        if _SWITCH.fullmatch(name) or (value and _SETTING.fullmatch(name))
    }


def _rename(path: str, old: MemberView, new: NewMember) -> str:
    old_host, new_host = (
        urlsplit(urls[0]).hostname or "" for urls in (old.peer_urls, new.peer_urls)
    )
    words = {old_host: new_host, old.name: new.name} | {"etcd": "etcd", "": ""}  # as in /etc/etcd
    pattern = "|".join(map(re.escape, sorted(words, key=len, reverse=True)))
    return re.sub(rf"(?<![^\W_])({pattern})(?![^\W_])", lambda match: words[match[1]], path)
