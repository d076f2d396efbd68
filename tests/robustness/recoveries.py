"""The offline half of the model test of the commands: a cluster in a bad state is lost whole."""

import re
import shutil
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.background import RUN_S, background_runs
from tests.support.ops_cli import DONE
from tests.support.robustness.bad_states import LOST_FILES, subject_of

COMMANDS = ("recover-quorum", "restore --store", "restore --from-data-dir")
STATES = ("healthy", "killed", "paused", "stalled", "cut_off", "wiped", "restored_alone")
DIVERGED = "restored_alone"
"""In any other state a majority has all the data, so every recovery must succeed."""


@dataclass(frozen=True)
class Recovery:
    command: str
    kind: str = "stock3.6"
    state: str = "healthy"
    victim: int = 0
    is_busy: bool = False
    kill_after_s: float | None = None
    """A first run of the command gets SIGKILL, this long after its first output."""


def draw_recovery(random):
    return Recovery(
        random.choice(COMMANDS),
        kind=random.choice(("stock3.6", "kvorum3.6")),
        state=random.choice((*STATES, *LOST_FILES)),
        victim=random.randrange(3),
        is_busy=random.random() < 0.5,
        kill_after_s=random.choice((None, 1.5 * random.random() ** 2)),
    )


def check_recovery(case, tmp_path):
    """Run a case, and return the output of its last command."""
    print(case)
    with subject_of([case.kind] * 3) as subject, background_runs(tmp_path) as begin:
        cluster = subject.cluster
        getattr(subject, case.state)(case.victim)
        cluster.wait_leader(other_than=case.victim if case.state == "cut_off" else None)
        if case.is_busy:
            subject.keep_writing()
            subject.writer.wait_written(5)
            subject.writer.close()
        (cluster.folder / "store").mkdir()
        store = f"--store={cluster.folder / 'store'}"
        if case.command == "restore --store":
            endpoints = f"--endpoints={','.join(cluster.endpoints)}"
            code, text = _finish(begin("backup", "--once", store, endpoints))
            if code != DONE:
                assert case.state in {DIVERGED, *LOST_FILES}
                return text
        for index in subject.intended:
            cluster.kill(index)
        cluster.proxy.close()
        cluster.proxy = None
        words = _words(case, cluster, store)
        if case.kill_after_s is not None:
            (run := begin(*words)).wait_for_output("\n")
            with suppress(subprocess.TimeoutExpired):
                run.process.wait(case.kill_after_s)
            run.kill()
            # A restore never overwrites what an earlier one has finished.
            shutil.rmtree(cluster.folder / "restored", ignore_errors=True)
        code, text = _finish(begin(*words))
        if code == DONE:
            _start_recovered(case, subject, text)
            assert subject.flaw() == ""
        else:
            assert case.state == DIVERGED
        return text


def _finish(run):
    code = run.process.wait(RUN_S)
    print(run.text)
    assert "Traceback" not in run.text
    return code, run.text


def _words(case, cluster, store):
    # An operator leaves out a directory that is empty or gone.
    is_gone = case.state in {"wiped", "files_moved", "files_deleted"}
    kept = [one for n, one in enumerate(cluster.members) if not (is_gone and n == case.victim)]
    directories = ",".join(str(member.data_dir) for member in kept)
    if case.command == "recover-quorum":
        return ["recover-quorum", f"--data-dir={directories}"]
    return [
        *("restore", "--all-members", f"--data-dir={cluster.folder / 'restored'}"),
        store if case.command == "restore --store" else f"--from-data-dir={directories}",
        "--initial-cluster=" + ",".join(f"{one.name}={one.peer_url}" for one in cluster.members),
        *(["--for-stock=3.6"] if case.kind == "stock3.6" else []),
    ]


def _start_recovered(case, subject, text):
    cluster, old_ids = subject.cluster, {one.member_id for one in subject.headers.values()}
    indexes = subject.intended
    if case.command == "recover-quorum":
        chosen = Path(re.search(r"(?m)^(\S+) is now a single-member cluster", text)[1])
        indexes = [index for index in indexes if cluster.members[index].data_dir == chosen]
    else:
        for member in cluster.members:
            member.data_dir = cluster.folder / "restored" / member.name
    cluster.start(*indexes)
    cluster.wait_healthy(*indexes)
    subject.intend(indexes)
    assert not old_ids & {subject.headers[index].member_id for index in indexes}
