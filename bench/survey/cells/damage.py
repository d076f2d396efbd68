"""Checksums: what it costs to verify a member's rows, to rescue the sound ones, and to repair."""

from contextlib import ExitStack, suppress
from functools import partial

import grpc
from tests.support.storage.bbolt.damage import flip_after
from tests.support.waiting import wait_until

from bench.repair import is_ready
from bench.survey.calls import TIMEOUT_S
from bench.survey.cell import growth
from bench.survey.data import KEYS, holding, key, snapshot_status, text, texts
from bench.survey.side import QUICK_ELECTION

LOST_KEYS = 1
"""The exit code of a restore that has left out a key."""


@growth("checksums/scrub", "a member's scrub of N rows, with the idle time before", size=KEYS // 10)
def scrub(side, count):
    with holding(side, texts(count)) as member:
        member.server.terminate()
        ended = partial(member.start().server.metric, "kvorum_db_last_scrub_timestamp_seconds")
        with side.cpu(member):
            return wait_until(ended, "no end of the scrub", interval_s=1)


@growth("checksums/doctor", "doctor of a stopped member with N rows", size=KEYS // 10)
def doctor(side, count):
    with holding(side, texts(count)) as member:
        member.server.terminate()
        return side.run("kvorum", "doctor", f"--data-dir={member.server.data_dir}", member.flag)


@growth("checksums/rescue", "restore --skip-check=damage of N rows, one damaged", size=KEYS // 10)
def rescue(side, count):
    with holding(side, texts(count)) as member:
        member.server.terminate()
        directory, snapshot = member.server.data_dir, side.new_folder() / "snapshot"
        flip_after(directory / "member/snap/db", text(count // 2))
        flags = f"--from-data-dir={directory}", f"--save-snapshot={snapshot}"
        side.run("kvorum", "restore", *flags, "--skip-check=damage", exits=[LOST_KEYS])
    return snapshot_status(side, snapshot)[1] == count - 1


@growth("checksums/repair", "three members, while one repairs its N rows", size=KEYS // 10)
def repair(side, count):
    with ExitStack() as stack:
        members = list(map(stack.enter_context, side.new_cluster(3, QUICK_ELECTION)))
        for member in members:
            member.server.start()
        for member in members:
            member.wait_ready().server.wait_versions()
        follower = next(one for one in members if not one.server.metric("etcd_server_is_leader"))
        revision, folder = follower.fill(texts(count)), follower.server.data_dir / "member/snap"
        for member in members:
            member.wait_committed(revision)
        flip_after(folder / "db", text(count // 2))
        with side.cpu(*members):
            with suppress(grpc.RpcError):  # the read meets the damage
                follower.Range(key=key(count // 2))
            wait_until(
                lambda: (folder / "db.repaired").exists() and is_ready(follower.server),
                "no end of the repair",
                timeout_s=TIMEOUT_S,
                interval_s=0.1,
            )
        return follower.Range(key=key(count // 2)).kvs[0].value == text(count // 2)
