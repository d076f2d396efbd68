"""Validates `--initial-cluster` before a bootstrap or a restore.

Source: etcd server/config (VerifyBootstrap); texts checked against 3.5.36.
"""

from collections.abc import Callable, Iterable, Mapping

from kvorum.cluster.urls import format_initial_cluster, parse_url
from kvorum.errors import ConfigError

Resolve = Callable[[str, int], str]
"""Resolves a host and port to an address. Raises OSError for an unknown name."""

InitialMembers = Mapping[str, tuple[str, ...]]
"""A parsed `--initial-cluster`: peer URLs by name."""


def check_named(named: InitialMembers, name: str) -> None:
    """Reject a `--name` that is not in `--initial-cluster`."""
    if name not in named:
        raise ConfigError(
            f'couldn\'t find local name "{name}" in the initial cluster configuration'
        )


def check_distinct(named: InitialMembers) -> None:
    """Reject a duplicate peer URL."""
    urls = [url for given in named.values() for url in given]
    if len(set(urls)) != len(urls):
        raise ConfigError(f"initial cluster {format_initial_cluster(named)} has duplicate url")


def check_advertised(
    named: InitialMembers, name: str, advertised: tuple[str, ...], resolve: Resolve
) -> None:
    """Reject advertised peer URLs that differ from the member's in `--initial-cluster`."""
    initial_urls = named[name]
    reason = difference(advertised, initial_urls, resolve)
    if not reason:
        return
    joined = ",".join(advertised)
    if unknown := [url for url in initial_urls if url not in advertised]:
        missing = format_initial_cluster({name: unknown})
        raise ConfigError(
            f"--initial-cluster has {missing} but missing from "
            f"--initial-advertise-peer-urls={joined} ({reason})"
        )
    own = format_initial_cluster({name: advertised})
    if unnamed := [url for url in advertised if url not in initial_urls]:
        raise ConfigError(
            f"--initial-advertise-peer-urls has {','.join(unnamed)} but missing from "
            f"--initial-cluster={own}"
        )
    raise ConfigError(f"failed to resolve {joined} to match --initial-cluster={own} ({reason})")


def difference(ours: tuple[str, ...], theirs: tuple[str, ...], resolve: Resolve) -> str:
    """Return why two URL lists resolve to different addresses, or "" if they do not."""
    if len(ours) != len(theirs):
        return f"len({_list(ours)}) != len({_list(theirs)})"
    if ours == theirs:
        return ""
    try:
        pairs = zip(_resolved(ours, resolve), _resolved(theirs, resolve), strict=True)
    except OSError as error:
        return str(error)
    for a, b in pairs:
        if a != b:
            return f'resolved urls: "{a}" != "{b}"'
    return ""


def _resolved(urls: Iterable[str], resolve: Resolve) -> list[str]:
    """Return the resolved URLs, sorted. `localhost` is not resolved."""
    resolved = []
    for text in urls:
        url = parse_url(text)
        if url.is_unix or url.host == "localhost":
            resolved.append(text)
        else:
            resolved.append(f"{url.scheme}://{resolve(url.host, url.port)}")
    return sorted(resolved)


def _list(urls: Iterable[str]) -> str:
    return "[" + " ".join(f'"{url}"' for url in urls) + "]"
