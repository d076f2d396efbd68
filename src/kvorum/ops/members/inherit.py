"""The program and the flags of a new member, from the running members' command lines."""

import re
import sysconfig
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import takewhile
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from kvorum.cluster.urls import join_host_port
from kvorum.ops.deploy.member import PEER_RULES, listen_urls
from kvorum.ops.members.access import RESTRICTIONS
from kvorum.ops.members.plan import NewMember
from kvorum.ops.node.command_line import flags_of, is_kvorum
from kvorum.ops.status.cluster_status import MemberView

SHARED_FLAGS: Final[Sequence[str]] = (
    "auth-token",
    "auth-token-ttl",
    "auto-compaction-mode",
    "auto-compaction-retention",
    "bcrypt-cost",
    "compact-hash-check-time",
    "corrupt-check-time",
    "cors",
    "election-timeout",
    "feature-gates",
    "grpc-keepalive-interval",
    "grpc-keepalive-min-time",
    "grpc-keepalive-timeout",
    "heartbeat-interval",
    "max-concurrent-streams",
    "max-learners",
    "max-request-bytes",
    "max-txn-ops",
    "quota-backend-bytes",
    "snapshot-count",
    "watch-progress-notify-interval",
)
"""Flags that should be equal on all members. Any other may be unsafe to copy, and is only named."""
SHARED_SWITCHES: Final[Sequence[str]] = ("enable-grpc-gateway", "pre-vote", "strict-reconfig-check")
METRICS_URLS: Final = "listen-metrics-urls"
_AUDIT: Final = ("audit-log", "audit-log-reads", "audit-log-prefixes")
_EVERY_MACHINE: Final = ("127.0.0.1", "::1", "localhost", "0.0.0.0", "::")
_WHITELIST: Final = "host-whitelist"
_URL_HOST: Final = re.compile(r"https?://(\[.+\]|[^:/]+)")
_FLAG_NAME: Final = re.compile(r"[a-z][a-z0-9-]{3,}")
"""Unlike the options of a Python interpreter."""
_BOOTSTRAP: Final = re.compile(r"initial-cluster-token|force-new-cluster|discovery.*")
"""A joining member needs none of these, and some would harm it."""
_PROTOCOL: Final = ("cipher-suites", "tls-min-version", "tls-max-version")
"""They hold for both ports, whichever certificates these have."""
_SWITCH: Final = re.compile(r".*(client-cert-auth|auto-tls|skip-client-san-verification)")
_SETTING: Final = re.compile(
    r"(peer-)?(client-)?((cert|key|trusted-ca|crl)-file|cert-allowed-(cn|hostname))"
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


def inherited_flags(command_lines: Iterable[Sequence[str]]) -> dict[str, str]:
    """Return the shared flags on which the command lines of the running members agree."""
    first, *others = [_shared_flags(args) for args in command_lines if args] or [{}]
    return {
        name: value
        for name, value in first.items()
        if all(flags.get(name) == value for flags in others)
    }


def inherit_whitelist(
    command_lines: Iterable[Sequence[str]], client_urls: Iterable[str]
) -> dict[str, str]:
    """Return `--host-whitelist` with the hosts that all members list, and those of `client_urls`.

    Each member lists its own names, so the lists need not be equal. If a member accepts every host,
    the flag is left to `find_uncopied`.
    """
    values = [flags_of(args).get(_WHITELIST) or "*" for args in command_lines if args]
    lists = [value.split(",") for value in values]
    if not lists or any("*" in hosts for hosts in lists):
        return {}
    hosts = [host for host in lists[0] if all(host in other for other in lists)]
    for url in client_urls:
        if match := _URL_HOST.match(url):
            host = match[1].strip("[]")
            hosts += [host, host.lower()]  # members compare exactly, and some clients lower it
    return {_WHITELIST: ",".join(dict.fromkeys(hosts))} if hosts else {}


def find_uncopied(command_lines: Iterable[Sequence[str]], known: Collection[str]) -> list[str]:
    """Return the names of the members' flags, apart from `known`. Their values may be secret."""
    names = {name for args in command_lines for name in flags_of(args)}.difference(known)
    return sorted(one for one in names if _FLAG_NAME.fullmatch(one) and not _BOOTSTRAP.match(one))


def _shared_flags(args: Sequence[str]) -> dict[str, str]:
    flags = flags_of(args)
    switches = {name: flags[name] or "true" for name in SHARED_SWITCHES if name in flags}
    return {name: flags[name] for name in SHARED_FLAGS if name in flags} | switches


def inherit_monitoring(
    running: Iterable[tuple[MemberView, Sequence[str]]], new: NewMember, *, of_kvorum: bool
) -> dict[str, str]:
    """Return the metrics URLs and the audit log that the members have, each under its own name."""
    members = [(member, flags_of(args)) for member, args in running if args]
    hosts = {urlsplit(url).hostname for member, _ in members for url in member.peer_urls}
    # On a machine that has a member already, the port is taken.
    names = [] if urlsplit(new.peer_urls[0]).hostname in hosts else [METRICS_URLS]
    inherited = {}
    for name in (*names, *_AUDIT) if of_kvorum else names:
        values = {flags.get(name) or "" for _, flags in members}
        if name == METRICS_URLS:
            values = {_readdress(flags.get(name) or "", one, new) for one, flags in members}
        elif name == _AUDIT[0] and not len(values) == 1 < len(members):  # no shared path
            values = {_rename(flags.get(name) or "", one, new) for one, flags in members}
        if len(values) == 1 and (value := values.pop()):
            inherited[name] = value
    if _AUDIT[0] not in inherited:  # its filters would have no effect
        return {name: value for name, value in inherited.items() if name not in _AUDIT}
    return inherited


def _readdress(urls: str, old: MemberView, new: NewMember) -> str:
    """Replace a member's own addresses in its listen URLs. Loopback and wildcards stay.

    An address on the peers' network stays on it: metrics need no login.
    """
    peer_hosts = {urlsplit(url).hostname for url in old.peer_urls}
    peer_hosts -= {urlsplit(url).hostname for url in old.client_urls}
    moved = []
    for url in filter(None, urls.split(",")):
        parts = urlsplit(url)
        if parts.hostname not in _EVERY_MACHINE and parts.scheme in {"http", "https"}:
            own = new.peer_urls if parts.hostname in peer_hosts else new.client_urls
            host = urlsplit((own or new.peer_urls)[0]).hostname or ""
            moved.append(listen_urls([f"{parts.scheme}://{join_host_port(host, parts.port or 0)}"]))
        else:
            moved.append(url)
    if any("//0.0.0.0:" in url for url in moved):  # which has the port on loopback too
        ports = {url.rpartition(":")[2] for url in moved if "//0.0.0.0:" in url}
        moved = [url for url in moved if "//0.0.0.0:" in url or url.rpartition(":")[2] not in ports]
    return ",".join(dict.fromkeys(moved))


def inherit_tls(
    running: Iterable[tuple[MemberView, Sequence[str]]],
    new: NewMember,
    given: Mapping[str, str],
) -> tuple[dict[str, str], list[str]]:
    """Return the TLS flags that the members agree on, and the others' names, apart from `given`.

    Files agree if their paths are equal, or differ only by each member's name or host. A CRL or
    an allowed name is inherited even if only some members have it.
    """
    members = [(member, _tls_flags(args)) for member, args in running if args]
    names = dict.fromkeys(name for _, flags in members for name in flags)
    decided = set(given)
    if any(name in given for name in PEER_RULES):
        decided.update(PEER_RULES)
    if given.get("tls-min-version") == "TLS1.3":  # etcd rejects cipher suites or a lower maximum
        decided.update(_PROTOCOL)
    has_two_rules = all(name in names for name in PEER_RULES)
    inherited, unknown = {}, []
    for name in (name for name in names if name not in decided):
        sources = [one for one in members if name in one[1] or name not in RESTRICTIONS]
        values = {flags.get(name, "") for _, flags in sources}
        is_shared = len(values) == 1 < len(sources)
        if name.endswith("-file") and not is_shared:
            values = {_rename(flags.get(name, ""), member, new) for member, flags in sources}
        if len(values) == 1 and not (has_two_rules and name in PEER_RULES):
            inherited[name] = values.pop()
        else:
            unknown.append(name)
    return inherited, unknown


def is_tls_policy(name: str) -> bool:
    """Return whether a TLS flag also applies to a member that has certificates of its own."""
    return name in RESTRICTIONS or name in _PROTOCOL


def is_client_tls_flag(word: str) -> bool:
    """Return whether `--name=value` is a TLS setting of the client port alone."""
    return any(not name.startswith(("peer-", *_PROTOCOL)) for name in _tls_flags([word]))


def _tls_flags(args: Sequence[str]) -> dict[str, str]:
    return {
        name: value or "true"
        for name, value in flags_of(args).items()
        if _SWITCH.fullmatch(name) or (value and (name in _PROTOCOL or _SETTING.fullmatch(name)))
    }


def _rename(path: str, old: MemberView, new: NewMember) -> str:
    """Replace the old member's name and host in a path with the new one's, as whole words."""
    old_host, new_host = (
        urlsplit(urls[0]).hostname or "" for urls in (old.peer_urls, new.peer_urls)
    )
    words = {old_host: new_host, old.name: new.name} | {"etcd": "etcd", "": ""}  # as in /etc/etcd
    pattern = "|".join(map(re.escape, sorted(words, key=len, reverse=True)))
    return re.sub(rf"(?<![^\W_])({pattern})(?![^\W_])", lambda match: words[match[1]], path)
