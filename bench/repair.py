"""The repair of a large database, beside `kvorum member replace`: `python -m bench.repair 2`.

Three members have the database of `bench.large_database`, and need five times its size on disk. A
follower gets a flipped bit, and is then replaced. Meanwhile 100 puts/s go to the leader.
"""

import argparse
import json
import mmap
import os
import shlex
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from tests.support.servers import Server
from tests.support.storage.bbolt.damage import flip_bit
from tests.support.waiting import wait_until

from bench import arguments
from bench.arguments import between, commands_of
from bench.backup_size import anonymous_mib
from bench.data_files import make_snapshot
from bench.large_database import DEADLINE_S, ROW_BYTES, VALUE_BYTES, member, run, timed

SIZE_GIB = between(0.5, 1024.0)
"""A small database gets no `db.keys`, for which the run waits, and too short a scrub."""
QUIET_S = 20.0
SCRUB_ENDED = "kvorum_db_last_scrub_timestamp_seconds"
wait = partial(wait_until, timeout_s=DEADLINE_S, interval_s=0.1)


def is_ready(server: Server) -> bool:
    with suppress(OSError):
        return server.request("/readyz").status == 200
    return False


def damage(server: Server) -> None:
    """Flip a bit in a key's value, and have a read meet it."""
    keys = json.dumps({"key": "AA==", "range_end": "AA==", "limit": 1})
    (kv,) = json.loads(server.request("/v3/kv/range", keys).text)["kvs"]
    path, row = server.data_dir / "member/snap/db", int(kv["mod_revision"]).to_bytes(8) + b"_"
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
        at = -1
        while (at := data.find(row, at + 1)) >= 0:
            if data[at + 17] == 0x0A:  # a KeyValue follows, so it is no key of a branch
                flip_bit(path, at + VALUE_BYTES // 2)
    assert server.request("/v3/kv/range", json.dumps({"key": kv["key"]})).status == 503


def replace(command: list[str], old: Server, members: list[Server]) -> None:
    old.kill9()
    shutil.rmtree(old.data_dir)
    others = ",".join(one.client_url for one in members if one is not old)
    words = [*command[:-1], command[-1].removesuffix("etcd") + "kvorum", "member", "replace"]
    words += [old.name, f"--name={old.name}", f"--peer-url={old.peer_url}", f"--endpoints={others}"]
    with subprocess.Popen(
        [*words, f"--client-url={old.client_url}"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as process:
        lines = iter(process.stdout)
        assert any(b"waiting for it to start" in line for line in lines)
        old.extra_flags.append("--initial-cluster-state=existing")
        old.start()
        rest = b"".join(lines)
    assert process.returncode == 0, rest


def restored(command: list[str], rows: int, folder: Path) -> list[Server]:
    members, snapshot = [member(command, folder, f"m{n}") for n in (1, 2, 3)], folder / "snapshot"
    cluster = "--initial-cluster=" + ",".join(f"{one.name}={one.peer_url}" for one in members)
    make_snapshot(snapshot, rows, rows // 2, VALUE_BYTES)
    for one in members:
        own = f"--name={one.name}", f"--initial-advertise-peer-urls={one.peer_url}"
        restore = *command[:-1], f"{command[-1]}utl", "snapshot", "restore", snapshot
        run(*restore, f"--data-dir={one.data_dir}", cluster, *own)
        one.extra_flags.append(cluster)
    snapshot.unlink()
    os.sync()
    return members


def measure(command: list[str], rows: int, folder: Path) -> Iterator[str]:
    members = restored(command, rows, folder)
    with ExitStack() as stack:
        for one in members:
            stack.callback(one.kill9)
            one.start()
        wait(lambda: all(map(is_ready, members)))
        leader = next(one for one in members if one.metric("etcd_server_is_leader"))
        victim = next(one for one in members if one is not leader)

        def p99_ms(work: object) -> tuple[float, float]:
            _, took_s, _, puts_ms = timed("", work, leader.target)
            return took_s, puts_ms

        wait(lambda: all((one.data_dir / "member/snap/db.keys").exists() for one in members))
        _, scrubbing_ms = p99_ms(partial(time.sleep, QUIET_S))
        assert not leader.metric(SCRUB_ENDED), "the database is too small for a scrub of that time"
        wait(lambda: all(one.metric(SCRUB_ENDED) for one in members))
        _, usual_ms = p99_ms(partial(time.sleep, QUIET_S))
        yield f"put p99: {usual_ms:.1f} ms; during scrubs {scrubbing_ms / usual_ms:.2f} of that"

        fresh_mib, marker = anonymous_mib(victim.pid), victim.data_dir / "member/snap/db.repaired"
        damage(victim)
        repair_s, repair_ms = p99_ms(lambda: wait(lambda: marker.exists() and is_ready(victim)))
        repaired_mib = anonymous_mib(victim.pid)
        yield f"repair: {repair_s:.1f} s; put p99 {repair_ms / usual_ms:.2f} of the usual"
        victim.terminate()  # which saves its key index
        victim.start()
        wait(partial(is_ready, victim))
        yield (
            f"memory afterwards: {repaired_mib:.0f} MiB; {repaired_mib / fresh_mib:.2f} of that"
            f" before, {repaired_mib / anonymous_mib(victim.pid):.2f} of a start with db.keys"
        )

        replace_s, replace_ms = p99_ms(partial(replace, command, victim, members))
        yield f"member replace: {replace_s:.1f} s; put p99 {replace_ms / usual_ms:.2f} of the usual"
        yield f"repair / replace: {repair_s / replace_s:.2f}"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.repair", description=__doc__)
    parser.add_argument("size", type=SIZE_GIB, metavar="GIB", help="at least 0.5")
    parser.add_argument("--server", default="compiled", metavar="NAME[=COMMAND]")
    chosen = parser.parse_args()
    (command,) = commands_of([chosen.server], parser).values()
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
        rows = int(chosen.size * 2**30 / ROW_BYTES)
        for line in measure(shlex.split(command), rows, Path(folder)):
            print(line, flush=True)


if __name__ == "__main__":
    arguments.run(main)
