"""Takes a full backup and proves it.

    1. the member sends its database into a file of the workplace
    2. the file's hash is compared with what the member says
    3. it is restored beside, and a member is started on it: that one has the file's hash too
    4. it is packed and stored, and read back from each store: the same bytes
    5. the manifest is stored; only now there is a backup

Whatever ends this before leaves a folder without a manifest, which nobody takes for a backup.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
import sys
from collections.abc import Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Final

from kvorum.client import Client
from kvorum.clock import unix_ms
from kvorum.datadir.changes import Continued
from kvorum.datadir.hashkv import compact_revision, has_keys, hash_at, newest_revision
from kvorum.datadir.inputs import open_input
from kvorum.datadir.restore import RestoreOptions, restore
from kvorum.errors import CompactedError
from kvorum.logs.logger import Level, Logger
from kvorum.ops.backup.apart import apart
from kvorum.ops.backup.catalog import MANIFEST, Backup, new_folder
from kvorum.ops.backup.failing import StoreError
from kvorum.ops.backup.mirroring import in_any
from kvorum.ops.backup.packing import Packer
from kvorum.ops.backup.store import Store, digest_of
from kvorum.ops.outcome import OperationError, Say
from kvorum.ops.view import ClusterView, MemberView, client_of, look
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


@dataclass(frozen=True, slots=True)
class Taken:
    """A backup, and what is needed to go on from it."""

    backup: Backup
    database: Path
    """The snapshot, in a folder of its own."""


def choose_member(view: ClusterView) -> MemberView:
    """Who gives the backup: the follower that is furthest; the leader only when it is alone.

    Without a quorum any member will do: a backup is wanted then more than ever.

    Raises:
        OperationError: nobody answers.
    """
    answering = [one for one in view.members if one.status is not None]
    if not answering:
        raise OperationError("no member answers; check --endpoints")

    def worth(member: MemberView) -> tuple[bool, bool, int]:
        assert member.status is not None
        follows = member in view.healthy and member.id != view.leader_id
        return follows, member in view.healthy, member.status.raftAppliedIndex

    return max(answering, key=worth)


async def take_backup(
    client: Client, stores: Sequence[Store], packer: Packer, workplace: Path, say: Say
) -> Taken:
    """Take a full backup of the cluster, prove it, and store it in one of the stores or more.

    Raises:
        WireError: the member does not give it.
        UnprovedError: the proof failed, or could not be made. Nothing was stored.
        StoreError: it could not be stored.
        KvorumError, OSError: it could not be restored beside.
    """
    view = await look(client)
    member = choose_member(view)
    say(f"taking a backup from {member.label}{_role(view, member)}")
    folder = new_folder(await apart(_names, stores, say), unix_ms())
    place = workplace / folder
    place.mkdir()
    try:
        snapshot = place / "full.db"
        async with client_of(client, member) as source:
            time_ms, hash_kv = await _receive_proved(source, snapshot, say)
        compacted, revision = _revisions(snapshot)
        restored = place / "restored"
        await asyncio.to_thread(
            restore, RestoreOptions(snapshot=snapshot, data_dir=restored), QUIET
        )
        await prove_start(snapshot, restored)
        shutil.rmtree(restored)
        backup = Backup(
            folder=folder,
            file=f"full.db{packer.suffix}",
            cluster_id=f"{view.id:x}",
            member=member.label,
            revision=revision,
            compact_revision=compacted,
            time_ms=time_ms,
            size_bytes=0,
            sha256="",
            hash_kv=hash_kv,
        )
        backup = await apart(_store, backup, snapshot, stores, packer, say)
    except BaseException:
        shutil.rmtree(place, ignore_errors=True)
        raise
    return Taken(backup, snapshot)


def _role(view: ClusterView, member: MemberView) -> str:
    if member.id == view.leader_id:
        return ", the leader: there is no follower that is well" if len(view.members) > 1 else ""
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


def _revisions(snapshot: Path) -> tuple[int, int]:
    """The revision of the last compaction, and the newest."""
    with open_input(snapshot) as database:
        compacted = compact_revision(database)
        return compacted, newest_revision(database, compacted)


async def _receive_proved(source: Client, snapshot: Path, say: Say) -> tuple[int, int]:
    """Receive a snapshot that has the member's hash; its time and that hash."""
    for _ in range(ATTEMPTS_MAX):
        time_ms = await receive(source, snapshot)
        _, revision = _revisions(snapshot)
        if (found := await prove(source, snapshot, None, revision)) is not None:
            return time_ms, found
        say(f"the member compacted revision {revision} before the copy was compared")
        await asyncio.to_thread(snapshot.unlink)
    raise UnprovedError(
        f"a compaction overtook the proof {ATTEMPTS_MAX} times, so nothing was stored. Let the"
        " cluster keep its history for longer than a snapshot takes"
    )


async def prove_start(snapshot: Path, data_dir: Path) -> None:
    """Start a member on what was restored from a snapshot, and compare the hashes of the two.

    Raises:
        UnprovedError: it does not start, or they differ.
    """
    compacted, revision = _revisions(snapshot)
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
        *(sys.executable, "-P", "-m", "kvorum.embed.trial", str(revision)),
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


async def _hash_told(source: Client, revision: int, compacted: int) -> HashKVResponse | None:
    """The member's hash at a revision, of what is left since the compaction; None: it is gone.

    At the revision of a compaction itself a member refuses to answer, or tells the hash from before
    it, of rows that a copy has no more. But if nothing was written since, that is the present.
    """
    with suppress(CompactedError):
        told = await source.maintenance.hash_kv(revision=revision, timeout_s=None)
        if told.compact_revision >= compacted:
            return told
    told = await source.maintenance.hash_kv(timeout_s=None)
    return told if told.header.revision == revision else None


async def prove(source: Client, database: Path, changes: Path | None, revision: int) -> int | None:
    """Compare a copy, continued by changes, with what the member has at a revision.

    Returns:
        The hash of both. None: it cannot be compared, for all of it has been compacted since.

    Raises:
        UnprovedError: they differ.
    """
    with open_input(database) as base:
        compacted = compact_revision(base)
    told = await _hash_told(source, revision, compacted)
    if told is None:
        return None

    def compare() -> int | None:
        with open_input(database) as base, Continued(base, changes, revision) as copy:
            found = hash_at(copy, revision, told.compact_revision)
            if found == told.hash:
                return found
            # With no key alive, the hash is that of what a compaction has not removed yet.
            if told.compact_revision > 0 and not has_keys(copy, revision):
                return None
        raise UnprovedError(
            f"the copy differs from the member at revision {revision}: hash {found}, and"
            f" the member says {told.hash}. Compare the members with `etcdctl endpoint hashkv"
            " --cluster`"
        )

    return await asyncio.to_thread(compare)


def _names(stores: Sequence[Store], say: Say) -> list[str]:
    found: list[str] = []
    in_any(stores, lambda store: found.extend(store.names()), say)
    return found


def _store(
    backup: Backup, snapshot: Path, stores: Sequence[Store], packer: Packer, say: Say
) -> Backup:
    packed = snapshot.with_name(backup.file + ".packed")
    with snapshot.open("rb") as source, packed.open("xb") as target:
        packer.pack(source, target)
    backup = replace(backup, size_bytes=packed.stat().st_size, sha256=sha256_of(packed))
    manifest = snapshot.with_name(MANIFEST)
    manifest.write_bytes(backup.manifest())

    def put(store: Store) -> None:
        put_proved(store, f"{backup.folder}/{backup.file}", packed)
        put_proved(store, f"{backup.folder}/{MANIFEST}", manifest)

    in_any(stores, put, say)
    packed.unlink()
    return backup


def sha256_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def put_proved(store: Store, name: str, path: Path) -> None:
    """Store a file and read it back.

    Raises:
        StoreError: the store does not take it, or has something else now; then it was removed.
    """
    expected = sha256_of(path)  # before a store that hangs can outlive the file
    store.put(name, path)
    if digest_of(store, name) != expected:
        store.remove(name)
        raise StoreError(f"the store {store.url}: {name} came back damaged, and was removed")
