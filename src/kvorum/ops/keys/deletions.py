"""What is known of a deletion, and the list of deletions without Kubernetes' routine churn."""

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.kubernetes import (
    field_at,
    finished_at,
    is_object,
    is_terminating,
    may_be_parent,
    owners_of,
    parse_object,
    root_of,
    split_key,
    uid_of,
)
from kvorum.ops.keys.kubernetes_roots import learn_roots_of
from kvorum.ops.keys.reader import KeyAt
from kvorum.proto.kv_pb2 import KeyValue

INCIDENT_MS: Final = 60_000
"""Deletions that are further apart have nothing to do with each other."""
BUSY: Final = (b"events/", b"leases/", b"pods/")
"""These have most of a cluster's writes, so they are read only in a namespace that is named."""
_AUTOMANAGED: Final = "kube-aggregator.kubernetes.io/automanaged"
"""Marks the APIService that comes and goes with a definition."""
_CHURN: Final = {
    *(b"events", b"leases", b"masterleases", b"peerserverleases", b"endpoints", b"ipaddresses"),
    *(b"certificatesigningrequests", b"volumeattachments"),
}


@dataclass(slots=True, eq=False)
class Deletion:
    """The end of one life of a key, as its last value shows it."""

    key: bytes
    revision: int
    began: int
    """The revision that has set an object's deletion timestamp; otherwise `revision`."""
    created: int
    is_object: bool
    uid: str
    """Empty if it cannot be read."""
    owners: list[dict[str, Any]]
    is_churn: bool
    """Whether Kubernetes or a lease deletes such a key in the ordinary course."""
    is_cut: bool
    """Whether it began earlier than `began`, where the history ends."""


def _describe(kv: KeyValue, revision: int) -> Deletion:
    is_stored_by_api = is_object(kv)
    document = parse_object(kv.value) if is_stored_by_api else None
    resource, owners = split_key(kv.key)[0] if is_stored_by_api else b"", owners_of(document)
    expires = field_at(document, "spec", "ttlSecondsAfterFinished") is not None
    is_over = (expires and finished_at(document) is not None) or (
        resource == b"pods" and field_at(document, "status", "phase") in ("Succeeded", "Failed")
    )
    is_managed = owners or field_at(document, "metadata", "labels", _AUTOMANAGED)
    is_churn = bool(kv.lease or is_managed or resource in _CHURN or is_over)
    is_marked = is_terminating(document)
    began = kv.mod_revision if is_marked else revision
    uid, created = uid_of(document), kv.create_revision
    return Deletion(
        kv.key, revision, began, created, is_stored_by_api, uid, owners, is_churn, is_marked
    )


async def describe_deletions(history: History, deleted: Iterable[KeyAt]) -> list[Deletion]:
    """Read their last values, and follow terminating objects back. Return the oldest first."""
    revisions: dict[bytes, list[int]] = {}
    for key, revision in sorted(deleted):
        revisions.setdefault(key, []).append(revision)
    lives: dict[KeyAt, Deletion] = {}
    async for kv in history.values_at([(k, r - 1) for k, own in revisions.items() for r in own]):
        await learn_roots_of(history.client, kv)
        own = revisions[kv.key]
        lives[kv.key, kv.create_revision] = _describe(kv, own[bisect_right(own, kv.mod_revision)])
    marked = [one for one in lives.values() if one.is_cut]
    while earlier := [(one.key, one.began - 1) for one in marked if one.began > one.created]:
        marked = []
        async for kv in history.values_at(earlier, may_lack=True):
            deletion = lives[kv.key, kv.create_revision]
            deletion.is_cut = is_terminating(parse_object(kv.value))
            if deletion.is_cut:
                deletion.began = kv.mod_revision
                marked.append(deletion)
    return sorted(lives.values(), key=lambda one: (one.revision, may_be_parent(one.key)))


async def is_soon_after(history: History, earlier: int, later: int) -> bool:
    """Return whether two revisions may be of one incident. Without times, any two may."""
    newest = history.archive.newest if history.archive else 0
    first_ms, last_ms = [await history.time_of(min(one, newest)) for one in (earlier, later)]
    return not first_ms or last_ms - first_ms <= INCIDENT_MS


async def group_deletions(history: History, deletions: Iterable[Deletion]) -> list[list[Deletion]]:
    """Group the deletions into bursts, each in one place.

    A Kubernetes object's place is its namespace, if any. Another key's is its first part: `/app/`.
    """
    bursts: list[list[Deletion]] = []
    latest: dict[tuple[bool, bytes, bytes], list[Deletion]] = {}
    for one in (one for one in deletions if not one.is_churn):
        place = one.is_object, root_of(one.key), namespace_of(one)
        burst = latest.get(place)
        if burst and (one.is_object or await history.time_of(one.revision)):
            is_joined = await is_soon_after(history, burst[-1].revision, one.began)
        else:  # without Kubernetes' compactions the history has any age, so only neighbors join
            is_joined = bool(burst and one.revision - burst[-1].revision <= 1)
        if not is_joined:
            bursts.append([])
            latest[place] = bursts[-1]
        latest[place].append(one)
        if one.is_object and split_key(one.key)[0] == b"namespaces":
            del latest[place]  # what follows is of another namespace with that name
    return bursts


def namespace_of(deletion: Deletion) -> bytes:
    """Return the namespace that it is, or is in."""
    resource, namespace, name = split_key(deletion.key)
    return (name if resource == b"namespaces" else namespace) if deletion.is_object else b""


def format_revisions(revisions: Iterable[int]) -> str:
    """Return a value for `--revision`, such as `267,379-381`."""
    spans: list[list[int]] = []
    for revision in sorted(set(revisions)):
        if spans and spans[-1][-1] == revision - 1:
            spans[-1][1:] = [revision]
        else:
            spans.append([revision])
    return ",".join("-".join(map(str, span)) for span in spans)
