"""Checksums: what it costs to verify a member's rows, and to rescue the sound ones."""

from functools import partial

from tests.support.storage.bbolt.damage import flip_after
from tests.support.waiting import wait_until

from bench.survey.cell import growth
from bench.survey.data import KEYS, holding, snapshot_status, text, texts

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
