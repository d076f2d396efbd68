"""Takes a full backup and verifies it.

    1. a member sends its snapshot into the work directory
    2. the snapshot must have the hash that this member and a second one report
    3. it is packed, and unpacked again; a member restored from that must have the same hash
    4. it is stored, and read back from each store
    5. the manifest is stored; only now there is a backup

Whatever ends this earlier leaves a folder without a manifest, which nobody takes for a backup.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import sys
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from pathlib import Path
from subprocess import PIPE, STDOUT
from tempfile import TemporaryDirectory
from typing import Final

from kvorum.client import Client
from kvorum.clock import unix_ms
from kvorum.datadir.hashkv import has_keys, hash_at
from kvorum.datadir.inputs import open_input
from kvorum.datadir.restore import RestoreOptions, restore
from kvorum.logs.logger import Level, Logger
from kvorum.ops.backup.catalog import (
    FORMAT,
    Backup,
    new_folder,
    number_of,
    read_catalog,
)
from kvorum.ops.backup.codec import Packer
from kvorum.ops.backup.errors import MANIFEST
from kvorum.ops.backup.fanout import in_any, put_proved, sha256_of
from kvorum.ops.backup.fetch import revisions_of
from kvorum.ops.backup.lineage import Lineage, divergence, lineages_of, witnesses_of
from kvorum.ops.backup.position import Position, read_position
from kvorum.ops.backup.sources import choose_members, hash_of, matches, member_hash
from kvorum.ops.backup.store import Store
from kvorum.ops.backup.threads import apart
from kvorum.ops.cluster_status import NO_QUORUM, ClusterView, MemberView, client_of, look
from kvorum.ops.errors import OperationError, Say
from kvorum.ops.implementation import implementation_of
from kvorum.proto.rpc_pb2 import HashKVResponse

SILENCE_S_MAX: Final = 900.0
"""A member that sends nothing for so long is given up. Before the first piece, it reads the whole
database, which takes minutes if that is large and the machine busy."""
START_S_MAX: Final = 900.0
"""The member on the restored copy has so long to start and to tell its hash."""
ATTEMPTS_MAX: Final = 3
"""So many snapshots are taken, if a compaction overtakes the proof of each."""
QUIET: Final = Logger(lambda _: None, Level.ERROR)


class UnprovedError(OperationError):
    """A restored backup is not what the member has, or nothing shows that it is."""


class OutvotedError(UnprovedError):
    """No other member has the hash of the source."""


@dataclass(frozen=True, slots=True)
class Taken:
    """A full backup that was just stored."""

    backup: Backup
    stores: set[Store]
    """Those that have it."""
    position: Position
    """The cluster's, just before the snapshot."""


async def take_backup(
    client: Client,
    stores: Sequence[Store],
    packer: Packer,
    workplace: Path,
    say: Say,
    *,
    new_lineage: str = "",
    watched_lineage: str = "",
) -> Taken:
    """Take a full backup of the cluster, verify it, and store it in one of the stores or more.

    `workplace` needs room for three databases. The caller may know more of the cluster's history
    than the snapshots show: `new_lineage` says why it is another one, and `watched_lineage` names
    the lineage whose every revision it has seen.

    Raises:
        WireError: the member does not give it.
        UnprovedError: the verification failed, or could not be made. Nothing was stored.
        StoreError: it could not be stored.
        KvorumError, OSError: it could not be restored beside.
    """
    # First: whatever the stores have by now is older than the snapshot.
    names, lineages = await apart(_read_stores, stores, say)
    view = await look(client)
    for warning in view.foreign_endpoints:
        say(f"warning: {warning}")
    with TemporaryDirectory(dir=workplace, ignore_cleanup_errors=True) as place:
        snapshot = Path(place, "full.db")
        backup, position = await _receive_from_any(client, view, snapshot, say)
        backup = replace(
            backup, folder=new_folder(names, unix_ms()), file=f"full.db{packer.suffix}"
        )
        backup = await asyncio.to_thread(_with_witnesses, backup, snapshot)
        # Only a cluster's latest lineage can go on: an older one has ended with a restore.
        own = [one for one in lineages if one.last.cluster_id == backup.cluster_id]
        for lineage in [one for one in own if one.id == watched_lineage] or own[-1:]:
            with open_input(snapshot) as database:
                is_watched = lineage.id == watched_lineage
                reason = new_lineage or divergence(lineage, position, backup, database, is_watched)
            if reason:
                say(f"this starts a new lineage, after {lineage.id}: {reason}")
            else:  # a watch has the revisions in between, even if they are not stored yet
                gap = [] if is_watched else _gap(lineage, backup, say)
                backup = replace(backup, lineage=lineage.id, gap=gap)
        packed, restored = Path(place, backup.file), Path(place, "restored")
        await asyncio.to_thread(_pack, packer, snapshot, packed)
        options = RestoreOptions(snapshot=snapshot, data_dir=restored)
        await asyncio.to_thread(restore, options, QUIET)
        await prove_start(snapshot, restored)
        backup, having = await apart(_store, backup, packed, stores, say)
    return Taken(backup, having, position)


def _read_stores(stores: Sequence[Store], say: Say) -> tuple[list[str], list[Lineage]]:
    """Return the file names and the lineages of all stores together."""
    names: list[str] = []
    found: list[Backup] = []

    def read(store: Store) -> None:
        own = store.names()
        names.extend(own)
        found.extend(read_catalog(store, own).backups)

    in_any(stores, read, say)
    return names[:], lineages_of(sorted(found, key=lambda one: number_of(one.folder)))


def _with_witnesses(backup: Backup, snapshot: Path) -> Backup:
    """Return the backup as the first of a new lineage."""
    with open_input(snapshot) as database:
        witnesses = witnesses_of(database, backup)
    return replace(backup, witnesses=witnesses, lineage=secrets.token_hex(4))


def _gap(lineage: Lineage, backup: Backup, say: Say) -> list[int]:
    first, last = lineage.newest + 1, backup.oldest - 1
    if first > last:
        return []
    say(f"gap: revisions {first} to {last} were compacted, and are in no backup yet")
    return [first, last]


async def _receive_from_any(
    client: Client, view: ClusterView, snapshot: Path, say: Say
) -> tuple[Backup, Position]:
    """Receive a snapshot from the best member whose hash another one confirms."""
    members = choose_members(view)
    for member in members[:-1]:
        try:
            return await _receive_from(client, view, member, members, snapshot, say)
        except OutvotedError as error:
            say(str(error))
    return await _receive_from(client, view, members[-1], members, snapshot, say)


async def _receive_from(
    client: Client,
    view: ClusterView,
    member: MemberView,
    members: Sequence[MemberView],
    snapshot: Path,
    say: Say,
) -> tuple[Backup, Position]:
    say(f"taking a backup from {member.label}{_role(view, member)}")
    others = [one for one in members if one is not member and not one.is_learner]
    async with client_of(client, member) as source:
        try:
            position = await read_position(source, serializable=not view.has_quorum)
        except NO_QUORUM:
            position = await read_position(source, serializable=True)
        implementation = await implementation_of(source)
        for _ in range(ATTEMPTS_MAX):
            await asyncio.to_thread(snapshot.unlink, missing_ok=True)
            time_ms = await receive(source, snapshot)
            compacted, revision = revisions_of(snapshot)
            # Both at once, before a compaction can come between.
            told, *second = await asyncio.gather(
                member_hash(source, revision, compacted),
                *(hash_of(client, one, revision, compacted) for one in others[:1]),
            )
            verdict = await matches(told, snapshot, None, revision)
            if verdict is False:
                raise OutvotedError(f"the snapshot of {member.label} does not have its own hash")
            if verdict and told is not None:
                break
            say(f"the member compacted revision {revision} before the copy was compared")
        else:
            raise UnprovedError(
                f"a compaction overtook the proof {ATTEMPTS_MAX} times, so nothing was stored. Let"
                " the cluster keep its history for longer than a snapshot takes"
            )
    witness = await _cross_check(client, member, others, second, told, snapshot)
    if not witness and len(view.members) > 1:
        say(f"no second member could confirm the hash of {member.label}")
    voters = [f"{one.label}={url}" for one in view.voters for url in one.peer_urls]
    backup = Backup(
        folder="",
        file="",
        cluster_id=f"{told.header.cluster_id:x}",
        member=member.label,
        revision=revision,
        compact_revision=compacted,
        time_ms=time_ms,
        size_bytes=0,
        sha256="",
        hash_kv=told.hash,
        format=FORMAT,
        server_version=position.status.version,
        implementation=implementation,
        member_count=len(view.voters),
        initial_cluster=",".join(voters),
        cross_checked_with=witness,
        raft_offset=position.raft_offset_min,
    )
    return backup, position


async def _cross_check(
    client: Client,
    member: MemberView,
    others: Sequence[MemberView],
    known: Sequence[HashKVResponse | None],
    told: HashKVResponse,
    snapshot: Path,
) -> str:
    """Return a second member that has the snapshot's hash; empty if none can be compared.

    `known` are the hashes of the first of `others`.

    Raises:
        OutvotedError: all that can be compared differ.
    """
    (compacted, revision), differing = revisions_of(snapshot), []
    for number, other in enumerate(others):
        is_known = number < len(known)
        found = known[number] if is_known else await hash_of(client, other, revision, compacted)
        if found and (found.hash, found.compact_revision) == (told.hash, told.compact_revision):
            return other.label
        verdict = await matches(found, snapshot, None, revision)
        if verdict:
            return other.label
        differing += [other.label] if verdict is False else []
    if differing:
        raise OutvotedError(
            f"{member.label} differs from {', '.join(differing)} at revision {revision}, so it is"
            " not backed up. Compare the members with `etcdctl endpoint hashkv --cluster`"
        )
    return ""


def _role(view: ClusterView, member: MemberView) -> str:
    if member.id == view.leader_id:
        return (
            ", the leader: no follower is healthy and free of alarms"
            if len(view.members) > 1
            else ""
        )
    return ", a follower"


async def receive(source: Client, path: Path) -> int:
    """Write a member's snapshot into a file; when it began to come, in ms since 1970."""
    begun_ms = 0
    parts = source.maintenance.snapshot()
    with path.open("xb") as file:
        async with aclosing(parts):
            while True:
                try:
                    part = await asyncio.wait_for(anext(parts), SILENCE_S_MAX)
                except StopAsyncIteration:
                    return begun_ms
                except TimeoutError:
                    raise OperationError(
                        f"the member sent nothing for {SILENCE_S_MAX:g} s; the backup was given up"
                    ) from None
                begun_ms = begun_ms or unix_ms()
                file.write(part.blob)


async def prove_start(snapshot: Path, data_dir: Path) -> None:
    """Start a member on what was restored from a snapshot, and compare the hashes of the two.

    Raises:
        UnprovedError: it does not start, or they differ.
    """
    compacted, revision = revisions_of(snapshot)
    told = await _hash_when_started(data_dir, revision)

    def agrees() -> bool:
        with open_input(snapshot) as copy:
            # With no key alive, the hash changes while the member finishes a compaction.
            same = hash_at(copy, revision, compacted) == told
            return same or (compacted > 0 and not has_keys(copy, revision))

    if not await asyncio.to_thread(agrees):
        raise UnprovedError(f"a member on the restored copy has other keys at revision {revision}")


async def _hash_when_started(data_dir: Path, revision: int) -> int:
    """The member is a process of its own: it neither holds up a service nor leaves memory in it."""
    paths = os.pathsep.join(map(os.path.abspath, filter(None, sys.path)))
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", "kvorum.embed.offline_member", str(revision)),
        cwd=data_dir,
        env={**os.environ, "PYTHONPATH": paths},
        stdin=PIPE,  # it ends when this closes
        stdout=PIPE,
        stderr=STDOUT,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        output = await asyncio.wait_for(process.stdout.read(), START_S_MAX)
    except TimeoutError:
        output = b"it was not ready after %g s" % START_S_MAX
    finally:
        process.stdin.close()
        code = await process.wait()
    last = output.decode(errors="replace").strip().rpartition("\n")[2]
    if code != 0:
        raise UnprovedError(f"no member starts on the restored copy (exit code {code}): {last}")
    return int(last)


def _pack(packer: Packer, snapshot: Path, packed: Path) -> None:
    """Pack the snapshot, and replace it by what that unpacks to."""
    expected = sha256_of(snapshot)
    with snapshot.open("rb") as source, packed.open("xb") as target:
        packer.pack(source, target)
    with packed.open("rb") as source, snapshot.open("wb") as target:
        packer.unpacker().unpack(packed.name, source, target)
    if sha256_of(snapshot) != expected:
        raise UnprovedError("the packed backup does not unpack to the snapshot")


def _store(
    backup: Backup, packed: Path, stores: Sequence[Store], say: Say
) -> tuple[Backup, set[Store]]:
    backup = replace(backup, size_bytes=packed.stat().st_size, sha256=sha256_of(packed))
    manifest = packed.with_name(MANIFEST)
    manifest.write_bytes(backup.manifest())

    def put(store: Store) -> None:
        put_proved(store, f"{backup.folder}/{backup.file}", packed)
        put_proved(store, f"{backup.folder}/{MANIFEST}", manifest)

    return backup, in_any(stores, put, say)
