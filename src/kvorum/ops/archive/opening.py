"""Opens what `--store` names, and decides whether it is the past of the cluster.

Revisions mean something only within one history. So an archive is joined to the cluster only if
nothing contradicts that, and any other must be named with `--lineage`. A lineage is the backups of
one history (`backup.catalog.lineage`). A witness, here, is a live key that a backup must match.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from kvorum.client import Client
from kvorum.datadir.hashkv import compact_revision, newest_revision
from kvorum.datadir.inputs import open_input
from kvorum.errors import CompactedError, ConfigError, CorruptionError, PermissionDeniedError
from kvorum.files.presence import is_regular_file
from kvorum.mvcc.keyvalue import parse
from kvorum.mvcc.revision import is_tombstone
from kvorum.ops.archive.archive import Archive
from kvorum.ops.archive.sources import SnapshotFile, StoredLineage, damaged_error
from kvorum.ops.backup.catalog.codec import Unpacker
from kvorum.ops.backup.catalog.coverage import find_coverage, read_first_row
from kvorum.ops.backup.catalog.layout import Backup
from kvorum.ops.backup.catalog.lineage import Lineage, group_lineages
from kvorum.ops.backup.catalog.position import read_position
from kvorum.ops.backup.catalog.recent import read_recent
from kvorum.ops.backup.catalog.refusal import describe_option
from kvorum.ops.backup.stores.fanout import to_daemon_thread
from kvorum.ops.backup.stores.store import open_store
from kvorum.ops.keys.pager import PAGE_KEYS, Range
from kvorum.ops.keys.reader import oldest_revision
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import OperationError, RefusedError
from kvorum.ops.recovery.reading import verify_file
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range
from kvorum.storage.buckets import KEY, MEMBERS, member_key

FILE_LINEAGE: Final = "file"
"""The name of a snapshot file's only lineage."""
NAMED_MAX: Final = 5
_KUBE_SYSTEM: Final = b"/registry/namespaces/kube-system", b""
"""Its UID identifies a Kubernetes cluster, and it hardly ever changes."""
_COPY_FROM_FILE: Final = f"to copy from it all the same, pass --lineage={FILE_LINEAGE}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveRequest:
    """Where an archive is, and what will be read from it."""

    store: str
    identities: Sequence[Path] = ()
    lineage: str = ""
    keys: Range
    """Keys that the user may read."""
    is_selected: Callable[[bytes], bool]


@asynccontextmanager
async def open_archive(
    client: Client, request: ArchiveRequest, checks: Checks
) -> AsyncIterator[Archive]:
    """Yield the archive.

    Raises:
        RefusedError: it is another cluster's, or damaged.
        ConfigError: it is no store or snapshot, or lacks the lineage.
    """
    name = request.store.removeprefix("file://")
    if "://" not in name and await to_daemon_thread(is_regular_file, Path(name)):
        archive, is_confirmed = await _open_file(client, Path(name), request, checks), False
    else:
        archive, is_confirmed = await _open_store(client, request, checks)
    with archive:
        if not is_confirmed:  # clusters that were started with the same flags have the same IDs
            await to_daemon_thread(archive.check_witnesses)
        yield archive


async def _open_store(
    client: Client, request: ArchiveRequest, checks: Checks
) -> tuple[Archive, bool]:
    """Also return whether the cluster still had the store's last revision, to compare it."""
    unpacker = Unpacker(request.identities)
    store = await to_daemon_thread(open_store, request.store)
    catalog = await to_daemon_thread(read_recent, store)
    if catalog.read_error:
        raise OperationError(f"{catalog.read_error}; run the command again")
    for unusable in catalog.unusable:
        checks.report_progress(f"warning: {unusable.directory} is not used: {unusable.reason}")
    if not (lineages := group_lineages(catalog.backups)):
        raise ConfigError(f"there is no complete backup in {store.url}")
    is_confirmed = False
    if not request.lineage:
        lineage, is_confirmed = await _find_own(client, lineages)
    elif named := [one for one in lineages if one.id == request.lineage]:
        (lineage,) = named
    else:
        raise ConfigError(f"the store has no lineage {request.lineage}; pass {_options(lineages)}")
    advice = f"to copy from it all the same, pass {_options([lineage])}"
    cluster = None if request.lineage else await _observe(client, request.keys)
    source = StoredLineage(store, lineage.id, unpacker)
    archive = Archive(source, lineage.backups, request.is_selected, checks.report_progress)
    if others := [one for one in lineages if one is not lineage]:
        archive.other_lineages = f". To copy from another history, pass {_options(others)}"
    if cluster:
        archive.join(*cluster, advice)
    return archive, is_confirmed


def _options(lineages: Sequence[Lineage]) -> str:
    flags = (f"--lineage={one.id} {describe_option(one)}" for one in lineages[-NAMED_MAX:])
    return ", or ".join(flags)


async def _find_own(client: Client, lineages: Sequence[Lineage]) -> tuple[Lineage, bool]:
    """Return the lineage that the cluster continues, and whether a row has confirmed that."""
    advice = f"to copy from a lineage all the same, pass {_options(lineages)}"
    try:
        position = await read_position(client)
        coverage = await find_coverage(lineages, position, partial(read_first_row, client))
    except PermissionDeniedError:
        reason = "only a user with the root role can verify that the store is this cluster's"
        raise RefusedError(reason, advice) from None
    if coverage.lineage is None:
        reason = coverage.reason or f"none has its ID, {position.cluster_id}"
        raise RefusedError(f"no backup in the store is of this cluster: {reason}", advice)
    return coverage.lineage, coverage.is_confirmed


async def _observe(client: Client, keys: Range, *more: Range) -> tuple[list[KeyValue], int, int]:
    """Return a sample of the cluster's keys as witnesses, and its oldest and current revision."""
    now = (await client.kv.get(keys[0], count_only=True)).header.revision
    witnesses: list[KeyValue] = []
    for sample in (keys, prefix_range(b""), _KUBE_SYSTEM, *more):
        with suppress(PermissionDeniedError, CompactedError):
            witnesses += (await client.kv.get(*sample, revision=now, limit=PAGE_KEYS)).kvs
    return witnesses, await oldest_revision(client, keys), now


async def _open_file(
    client: Client, path: Path, request: ArchiveRequest, checks: Checks
) -> Archive:
    if request.lineage not in {"", FILE_LINEAGE}:
        raise ConfigError(f"a snapshot file has one lineage: pass --lineage={FILE_LINEAGE}")
    if request.identities:
        raise ConfigError("--age-identity is for a store; a snapshot file is not encrypted")
    source = SnapshotFile(path)
    try:
        await to_daemon_thread(verify_file, path, checks, "pass a snapshot file")
        backup, members, last = await to_daemon_thread(_describe_file, path)
    except CorruptionError as error:
        raise damaged_error(error, "pass another --store") from None
    cluster = None
    if not request.lineage:
        if reason := await _find_contradiction(client, backup.revision, members, last):
            raise RefusedError(f"{path} is not of this cluster: {reason}", _COPY_FROM_FILE)
        cluster = await _observe(client, request.keys, *([(last.key, b"")] if last else []))
    archive = Archive(source, [backup], request.is_selected, checks.report_progress)
    if cluster:
        archive.join(*cluster, _COPY_FROM_FILE)
    return archive


def _describe_file(path: Path) -> tuple[Backup, set[bytes], KeyValue | None]:
    """Return it as a backup, its members' IDs, and its last row if that is a put."""
    with open_input(path) as database:
        compacted = compact_revision(database)
        revision = newest_revision(database, compacted)
        members = {member for rows in database.rows(MEMBERS.name) for member, _ in rows}
        last = database.last(KEY.name)
    backup = Backup(
        directory=str(path), file="", cluster_id="", member="", revision=revision,
        compact_revision=compacted, time_ms=0, size_bytes=0, sha256="", hash_kv=0,
    )  # fmt: skip
    return (
        backup,
        members,
        parse(last[1]) if last and last[1] and not is_tombstone(last[0]) else None,
    )


async def _find_contradiction(
    client: Client, revision: int, members: set[bytes], last: KeyValue | None
) -> str:
    """Compare the members in place of the cluster ID, which a snapshot lacks, and the last row."""
    listed = await client.cluster.member_list()
    if members.isdisjoint(member_key(member.ID) for member in listed.members):
        return "it has none of its members"
    if last is None:
        return ""
    with suppress(PermissionDeniedError, CompactedError):
        now = (await client.kv.get(last.key, count_only=True)).header.revision
        if now < revision:
            return f"it has revision {revision}, and the cluster only {now}"
        if list((await client.kv.get(last.key, revision=last.mod_revision)).kvs) != [last]:
            return f"revision {last.mod_revision} differs"
    return ""
