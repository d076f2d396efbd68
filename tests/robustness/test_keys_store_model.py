"""`kvorum keys --store` against a model of each history, under random actions on its store.

For each key and each point, the answer is the model's, or a refusal whose reason is true. The seed
fixes the actions, but not where segments end.
"""

import asyncio
import base64
import json
import re
import shutil
from collections import Counter
from contextlib import ExitStack
from itertools import count
from random import Random

import pytest

from kvorum.client import Client, prefix_range
from kvorum.ops.archive.opening import ArchiveRequest, open_archive
from kvorum.ops.backup.catalog.layout import format_time
from kvorum.ops.keys.history_reader import Gap, History
from kvorum.ops.keys.sealed import SealedFile, SealedKeys
from kvorum.ops.keys.undelete import Selection, find_deleted, find_last_deletion
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import RefusedError
from kvorum.runtime.clock import unix_ms
from tests.support.backups import backup_service, backups_of
from tests.support.cluster import start_member
from tests.support.ops_cli import DONE, REFUSED, answer_of, kvorum
from tests.support.params import extended
from tests.support.random_requests import Connection
from tests.support.seeds import seeds
from tests.support.waiting import wait_until

KEYS = [b"/k/%d" % number for number in range(8)]
RANGE = prefix_range(b"/k/")
STEPS = 7


class Past:
    """One history: `states[revision][key]` is value, create, mod, version and lease."""

    def __init__(self, cluster_id, revision, state):
        self.cluster_id, self.states, self.compacted = cluster_id, {revision: state}, revision
        self.times = {}
        """A time at which the service had stored a revision, and no later one existed."""

    @property
    def revision(self):
        return max(self.states)

    def apply(self, revision, puts, deletes):
        keys = {key: one for key, one in self.states[self.revision].items() if key not in deletes}
        for put in puts:
            _, created, _, version, _ = keys.get(put["key"], (b"", revision, 0, 0, 0))
            keys[put["key"]] = (put["value"], created, revision, version + 1, put["lease"])
        self.states[revision] = keys

    def deletions(self, key):
        states = self.states
        return [at for at in states if key in states.get(at - 1, ()) and key not in states[at]]


def fields(kv):
    return kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease


class World:
    def __init__(self, seed, kind, folder, stack):
        self.random, self.folder, self.stack = Random(seed), folder, stack
        self.store, self.numbers, self.leases = folder / "store", count(1), []
        self.store.mkdir()
        self.server = stack.enter_context(start_member(kind, "--unsafe-no-fsync"))
        self.at, self.pasts, self.counts = f"--endpoints={self.server.target}", [], Counter()
        self.connect({})

    def connect(self, state):
        self.member = self.stack.enter_context(Connection(self.server))
        header = self.member.call("Status").header
        self.past = Past(f"{header.cluster_id:x}", header.revision, state)
        self.pasts.append(self.past)

    def backups(self, past):
        return [one for one in backups_of(str(self.store)) if one.cluster_id == past.cluster_id]

    def write(self):
        random, past = self.random, self.past
        if self.leases and random.random() < 0.1:
            lease = self.leases.pop(0)
            gone = [key for key, one in past.states[past.revision].items() if one[4] == lease]
            past.apply(self.member.call("LeaseRevoke", ID=lease).header.revision, (), gone)
            return
        if random.random() < 0.15:
            self.leases.append(self.member.call("LeaseGrant", ID=next(self.numbers), TTL=3600).ID)
        # Some keys change rarely, so that their last change is far back.
        first, *others = dict.fromkeys(random.choices(KEYS, range(1, len(KEYS) + 1), k=3))
        value, lease = b"%d" % next(self.numbers), random.choice([0, 0, *self.leases[-1:]])
        puts = [{"key": first, "value": value, "lease": lease}]
        deletes = others[: random.randrange(3)]
        operations = [{"request_delete_range": {"key": key}} for key in deletes]
        operations.append({"request_put": puts[0]})
        past.apply(self.member.call("Txn", success=operations).header.revision, puts, deletes)

    def burst(self, writes_max=8):
        for _ in range(self.random.randint(1, writes_max)):
            self.write()

    def compact(self):
        revision = self.past.revision - self.random.randrange(2)
        if revision > self.past.compacted:
            self.past.compacted = revision
            self.member.call("Compact", revision=revision, physical=True)

    # Actions.

    def serve(self):
        before = {one.directory for one in self.backups(self.past)}

        def is_stored():
            chains = (one for one in self.backups(self.past) if one.directory not in before)
            return any(one.newest == self.past.revision for one in chains)

        flags = self.random.choice(([], ["--keep=3"], ["--incremental-max-bytes=200"]))
        log = self.folder / "service.log"
        with backup_service(str(self.store), self.at, *flags, log=log) as service:
            wait_until(is_stored, log.read_text)
            for _ in range(3):
                self.burst()
                wait_until(is_stored, log.read_text)
                self.past.times[self.past.revision] = now_ms = unix_ms()
                wait_until(lambda: unix_ms() > now_ms + 2, "the clock stands", interval_s=0.002)  # noqa: B023
                if self.random.random() < 0.3:
                    self.back_up()
                self.compact()
            service.terminate()
            service.wait()

    def outage(self):
        self.burst(4)
        self.compact()

    def back_up(self):
        answer_of("backup", "--once", f"--store={self.store}", self.at)

    def expire(self):
        """Tiered retention removes a backup between others, with its segments."""
        if older := self.backups(self.past)[:-1]:
            shutil.rmtree(self.store / self.random.choice(older).directory)

    def restore(self):
        backup, past = self.backups(self.past)[-1], self.past
        revision, server = self.random.randint(backup.revision, backup.newest), self.server
        server.kill9()
        shutil.rmtree(server.data_dir)
        point = f"--lineage={backup.lineage}", f"--to-revision={revision}"
        peers = (
            f"--initial-cluster=m1={server.peer_url}",
            f"--initial-advertise-peer-urls={server.peer_url}",
        )
        target = f"--data-dir={server.data_dir}", "--name=m1", *peers
        answer_of("restore", f"--store={self.store}", *point, *target)
        server.restart()
        self.leases.clear()
        self.connect(past.states[revision])
        refused = kvorum("keys", "undelete", "/k/0", f"--store={self.store}", self.at)
        assert (refused.returncode, point[0] in refused.stderr) == (REFUSED, True), refused.stderr


class Check:
    """Compares the joined history, or with `lineage` that one alone, with a model."""

    def __init__(self, world, past, lineage=""):
        self.world, self.past, self.lineage, self.counts = world, past, lineage, world.counts
        backups = world.backups(past)
        assert len({one.lineage for one in backups}) == 1
        self.known = {at for one in backups for at in range(one.oldest, one.newest + 1)}
        self.known |= set() if lineage else set(range(past.compacted, past.revision + 1))
        self.newest = max(self.known)
        self.timed = {at for one in backups for at in range(one.revision + 1, one.newest + 1)}
        self.flags = [f"--store={world.store}", world.at, *[f"--lineage={lineage}"] * bool(lineage)]

    def is_whole(self, since):
        return self.known.issuperset(range(since, self.newest + 1))

    async def run(self):
        request = ArchiveRequest(
            store=str(self.world.store), lineage=self.lineage, keys=RANGE, is_selected=bool
        )
        async with (
            Client([self.world.server.target]) as client,
            open_archive(client, request, Checks(lambda _: None)) as archive,
        ):
            history = History(client, archive)
            for revision in self.past.states:
                await self.check_state(history, revision)
                if revision in self.known and not self.lineage:
                    await self.check_prefix(history, revision)
            for key in KEYS:
                await self.check_versions(history, key)
                if key not in self.past.states[self.newest]:
                    await self.check_last_value(history, key)
        self.check_commands()

    async def check_state(self, history, revision):
        try:
            state = {kv.key: fields(kv) async for kv in history.read(RANGE, revision)}
        except RefusedError as refusal:
            state, advice = None, refusal.instead.partition(". ")[0]
        assert state == (self.past.states[revision] if revision in self.known else None)
        self.counts["refused states" if state is None else "states"] += 1
        if state is None:
            before = sorted(at for at in self.known if at < revision)[-1:]
            after = sorted(at for at in self.known if at > revision)[:1]
            assert [int(one) for one in re.findall(r"revision (\d+)", advice)] == before + after

    async def check_prefix(self, history, since):
        states = self.past.states
        last = {key: at for key in KEYS for at in self.past.deletions(key) if at > since}
        missing = set(KEYS) - states[self.newest].keys()
        with SealedFile() as file:
            try:
                selection = Selection(key=b"/k/", is_prefix=True, since=since)
                await find_deleted(history, selection, found := SealedKeys(file))
            except RefusedError:
                assert not self.is_whole(since)
                return
            assert self.is_whole(since)
            values = {kv.key: fields(kv) for kv in found if kv.key in missing}
        assert values == {key: states[at - 1][key] for key, at in last.items() if key in missing}
        self.counts["prefixes"] += 1

    async def check_versions(self, history, key):
        states, deletions = self.past.states, self.past.deletions(key)
        found = [one async for one in history.versions(key, self.newest)]
        versions = [one for one in found if not isinstance(one, Gap)]
        puts = {states[at][key] for at in self.known if key in states[at]}
        expected = sorted(puts, key=lambda one: one[2], reverse=True)
        assert [fields(kv) for kv in versions if kv.version] == expected
        seen = [at for at in deletions if self.known >= {at - 1, at}]
        assert [kv.mod_revision for kv in versions if not kv.version] == seen[::-1]
        gaps = [gap for gap in found if isinstance(gap, Gap)]
        assert not any(self.known & set(range(gap.low + 1, gap.high)) for gap in gaps if gap.low)
        changed = {one[key][2] for at, one in states.items() if key in one and at <= self.newest}
        unlisted = changed.union(deletions) - {kv.mod_revision for kv in versions}
        for revision in (at for at in unlisted if at <= self.newest):
            assert any(gap.low < revision <= gap.high for gap in gaps), (key, revision, gaps)

    async def check_last_value(self, history, key):
        deleted = max((at for at in self.past.deletions(key) if at <= self.newest), default=0)
        try:
            revision = await find_last_deletion(history, key) - 1
            (kv,) = [kv async for kv in history.values_at([(key, revision)])]
        except RefusedError as refusal:
            named = re.search(r"--to-revision=(\d+)", refusal.instead)
        else:
            assert (revision, fields(kv)) == (deleted - 1, self.past.states[deleted - 1][key])
            self.counts["last values"] += 1
            return
        assert not (deleted and self.is_whole(deleted - 1))
        seen = [at for at in self.known if key in self.past.states[at]]
        assert (int(named[1]) if named else 0) == max(seen, default=0)
        self.counts["refused last values"] += 1

    def check_commands(self):
        """Each command, at a few times: they add the flags and the output to what is checked."""
        random, past = self.world.random, self.past
        live = self.world.past.states[self.world.past.revision]
        dated = [at for at in past.times if {at, at + 1} <= self.timed]
        for revision in random.sample(dated, min(2, len(dated))):
            old, moment = past.states[revision], format_time(past.times[revision])
            told = answer_of("keys", "diff", "/k/", f"--from-time={moment}", *self.flags)
            assert told["from_revision"] == revision
            flags = f"--to-time={moment}", "--dry-run", "--without-lease", *self.flags
            rolled = {key: one[0] for key, one in live.items()}
            for change in answer_of("keys", "rollback", "/k/", *flags)["changes"]:
                key, value = decoded(change["after"] or change["before"])
                rolled[key] = change["after"] and value
            assert {key: one for key, one in rolled.items() if one} == {
                k: v[0] for k, v in old.items()
            }
            done = kvorum("keys", "undelete", "/k/", "--prefix", *flags, "--output=json")
            assert done.returncode == (DONE if old else REFUSED), done.stderr
            created = (
                [decoded(one["after"]) for one in json.loads(done.stdout)["changes"]] if old else []
            )
            assert dict(created) == {key: one[0] for key, one in old.items() if key not in live}
            self.counts["times"] += 1
        told = answer_of("keys", "history", KEYS[-1].decode(), "--limit=1000", *self.flags)
        for version in told["versions"]:
            assert bool(version["time"]) == (version["mod_revision"] in self.timed)


def decoded(document):
    return base64.b64decode(document["key"]), base64.b64decode(document["value"])


def check(world):
    for past in world.pasts:
        if backups := world.backups(past):
            asyncio.run(Check(world, past, "" if past is world.past else backups[0].lineage).run())


@pytest.mark.parametrize(("kind", "rounds"), [("stock3.6", 1), extended("kvorum", 4)])
def test_keys_commands_give_the_models_answer_or_a_true_refusal(kind, rounds, tmp_path):
    for seed in seeds(rounds):
        (folder := tmp_path / str(seed)).mkdir()
        with ExitStack() as stack:
            world = World(f"{kind}/{seed}", kind, folder, stack)
            others = World.outage, World.outage, World.back_up, World.expire, World.serve
            before, after = (world.random.choices(others, k=STEPS // 2) for _ in range(2))
            first = World.outage, World.serve, World.burst, World.outage, *before, World.serve
            for action in (*first, check, World.restore, World.serve, *after, check):
                print(action.__name__, end=" ", flush=True)
                action(world)
            print(dict(world.counts))
            assert min(world.counts[name] for name in ("states", "prefixes", "times")) > 0
