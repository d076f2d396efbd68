"""`kvorum`'s commands on clusters in bad states, with interruptions and sabotaged restarts.

Exit code 0 must imply that all acknowledged data is on all intended members. Where nothing is wrong
the exit code must be 0. The seed fixes the case, but not its timing.
"""

import re
import shlex
import shutil
import signal
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from urllib.request import urlopen

import pytest

from kvorum.ops.node.command_line import is_kvorum
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.recovery.sources import DataDirSource
from tests.robustness.healthy_runs import check_healthy, draw_healthy
from tests.robustness.recoveries import Recovery, check_recovery, draw_recovery
from tests.support.background import background_runs, start_with_printed_flags
from tests.support.cluster import command_of
from tests.support.ops_cli import DONE, FAILED, REFUSED, forget_journals
from tests.support.params import extended
from tests.support.robustness.bad_states import STATES, STATES_OF_ONE, subject_of
from tests.support.seeds import seeds
from tests.support.servers import free_port
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

ROLLING = ("migrate", "upgrade")
COMMANDS = (*ROLLING, *ROLLING, "doctor", "member list", "member add", "member remove", "defrag")
SABOTAGES = ("empty_data_dir", "stale_data_dir", "force_new_cluster", "no_start")
INTERRUPTIONS = ("ctrl_c", "kill", "kill_member_too")
CUES = {"defrag": "defragmenting", "member add": "add m4", "member remove": "remove m3"}
"""The output at which a command is interrupted."""
HARMLESS_STATES = ("healthy", "force_new_cluster", "moved_data_dir")
"""Harmless until a restart."""
LOST_STATES = ("killed", "paused")
"""The member does not come back by itself, so a refusal must lead to its replacement."""


@dataclass(frozen=True)
class Case:
    command: str
    kind: str = "stock3.6"
    size: int = 3
    state: str = "healthy"
    victim: int = 0
    is_busy: bool = False
    sabotage: str = ""
    """Of a restart by --restart-command; `none` for a correct one, empty for --local."""
    interruption: str = ""
    reverses: bool = False
    """After the interruption, the command is run with the old target."""
    outgrows: bool = False
    """An only member that has lost data takes writes and a compaction before the second try."""


def draw_case(random):
    command, size = random.choice(COMMANDS), random.choice((1, 3, 3))
    size = 3 if command == "member remove" else size
    is_rolling = command in ROLLING
    state = random.choice(STATES if size == 3 else STATES_OF_ONE)
    state = "healthy" if random.random() < (0.6 if is_rolling else 0.15) else state
    sabotage = random.choice(("none", *SABOTAGES)) if is_rolling and random.random() < 0.5 else ""
    is_interrupted = command not in {"doctor", "member list"} and random.random() < 0.6
    return Case(
        command,
        kind="kvorum3.6" if command == "upgrade" else random.choice(("stock3.6", "kvorum3.6")),
        size=size,
        state=state,
        victim=random.randrange(size),
        is_busy=random.random() < 0.5,
        sabotage=sabotage,
        interruption=random.choice(INTERRUPTIONS) if is_interrupted and not sabotage else "",
        # The last member of an upgrade cannot go back.
        reverses=(command, size) != ("upgrade", 1) and random.random() < 0.5,
        outgrows=size == 1 and sabotage.endswith("data_dir") and random.random() < 0.5,
    )


class Trial:
    def __init__(self, case, subject, begin):
        self.case, self.subject, self.cluster, self._begin = case, subject, subject.cluster, begin
        self.stale = self.cluster.folder / "stale"
        self.is_sabotaged = False
        self.new_urls = [
            f"--{who}-url=http://127.0.0.1:{free_port()}" for who in ("peer", "client")
        ]
        self.added = None
        self.to = case.kind
        """The kind of member that the last run aims at."""

    def begin(self, *words):
        return self._begin(*words, f"--endpoints={','.join(self.cluster.endpoints)}")

    def words(self, *, reverses=False):
        case = self.case
        if case.command == "member remove":
            return ["member", "remove", "m3"]
        if case.command == "member add":
            return ["member", "add", "m4", *self.new_urls, "--wait=60s"]
        if case.command == "defrag":
            return ["defrag", "--cluster"]
        if case.command not in ROLLING:
            return case.command.split()
        other = "stock3.6" if case.kind == "kvorum3.6" else "kvorum3.6"
        self.to = case.kind if reverses else other if case.command == "migrate" else "kvorum3.7"
        words = ["upgrade", "run", f"--to={self.to[-3:]}"]
        if case.command == "migrate":
            words = ["migrate", f"--to={'etcd' if self.to == 'stock3.6' else 'kvorum'}"]
        words.append(f"--backup={self.cluster.folder / 'backup.db'}")
        if case.sabotage:
            serves = case.sabotage == "none" or (case.size == 1 and "data_dir" in case.sabotage)
            # With several members, the limit also applies to the sound restarts before the victim.
            wait = "60s" if serves or case.size > 1 else "8s"
            return [*words, "--restart-command=echo restart $MEMBER", f"--wait={wait}"]
        binary = [f"--binary={require_stock('3.6').etcd}"] if self.to == "stock3.6" else []
        return [*words, "--local", "--wait=60s", *binary]

    def finish(self, run):
        """Start or restart the members that the run asks for, and return its exit code."""
        restarted = []

        def is_over():
            for number in re.findall(r"(?m)^restart m(\d)$", run.text)[len(restarted) :]:
                restarted.append(number)
                self.restart(int(number) - 1)
            if self.added is None and "Start m4" in run.text:
                flags = run.command_of("m4")
                self.added = start_with_printed_flags(self.cluster, self.case.kind, flags)
            return run.process.poll() is not None

        wait_until(is_over, lambda: run.text, timeout_s=200)
        assert "Traceback" not in run.text
        print(run.text)
        return run.process.returncode

    def restart(self, index):
        member = self.cluster.members[index]
        sabotage = self.case.sabotage if index == self.case.victim else "none"
        self.is_sabotaged |= sabotage != "none"
        member.terminate()
        member.command, flags = command_of(self.to)
        member.extra_flags = [one for one in member.extra_flags if "emulated" not in one] + flags
        if sabotage == "force_new_cluster":
            member.extra_flags.append("--force-new-cluster")
        elif sabotage.endswith("data_dir"):
            member.data_dir = self.stale if sabotage == "stale_data_dir" else self.stale / "empty"
        if sabotage != "no_start":
            member.start()

    def copy_data_dir(self):
        member = self.cluster.members[self.case.victim]
        member.terminate()
        shutil.copytree(member.data_dir, self.stale)
        self.cluster.restart(self.case.victim)
        self.subject.write(3)

    def follow_advice(self, refusal):
        """Run the commands that a refusal leads to. The refused command must then succeed."""
        victim, member = self.case.victim, self.cluster.members[self.case.victim]
        self.cluster.kill(victim)
        if "`kvorum doctor`" in refusal:
            doctor = self.begin("doctor", "--sample-time=0")
            assert self.finish(doctor) == FAILED
            refusal = doctor.text
        words = shlex.split(re.search("`kvorum (member (?:replace|remove) [^`]*)`", refusal)[1])
        run = self.begin(*words)
        if run.wait_for_output("with an empty data directory"):
            shutil.rmtree(member.data_dir)
            member.extra_flags.append("--initial-cluster-state=existing")
            self.cluster.start(victim)
        else:
            self.subject.intended.remove(victim)
        assert self.finish(run) == DONE
        self.subject.intend(self.subject.intended)
        assert self.finish(self.begin(*self.words())) == DONE
        if self.case.command == "member remove":
            self.subject.intended.remove(2)
        self.subject.intend(self.subject.intended + [self.added] * (self.added is not None))
        assert self.subject.flaw() == ""

    def kill_upgraded_member(self, run):
        """Kill the run in its last restart, and that member once it has the new cluster version."""

        def is_upgraded():
            with suppress(OSError), urlopen(f"{self.cluster.endpoints[index]}/version") as response:
                return b'"etcdcluster":"3.7' in response.read()

        before = [self.subject.process(index) for index in self.subject.intended]
        wait_until(
            lambda: run.text.count("member: will") == self.case.size,
            "its last restart",
            timeout_s=120,
        )
        index = int(re.findall(r"m(\d): restarting it", run.text)[-1]) - 1
        wait_until(lambda: self.subject.process(index) != before[index], "the member stops")
        run.kill()
        wait_until(is_upgraded, "the cluster version rises", timeout_s=60)
        self.subject.kill(index)

    def interrupt(self, run):
        case, subject = self.case, self.subject
        before = [subject.process(index) for index in subject.intended]
        if case.interruption == "kill_upgraded_member":
            self.kill_upgraded_member(run)
            return
        cue = CUES.get(case.command)
        if not run.wait_for_output(cue or "local member: will"):
            return
        if cue is None:
            index = int(re.search(r"m(\d): restarting it", run.text)[1]) - 1
            wait_until(lambda: subject.process(index) != before[index], "the member stops")
        is_ctrl_c = case.interruption == "ctrl_c"
        run.process.send_signal(signal.SIGINT if is_ctrl_c else signal.SIGKILL)
        run.process.wait()
        if cue is None and is_ctrl_c and f"m{index + 1} runs " not in run.text:
            assert f"m{index + 1} may be down" in run.text or subject.process(index), run.text
        if cue is None and case.interruption == "kill_member_too":
            wait_until(lambda: subject.process(index), "the member starts", timeout_s=60)
            subject.kill(index)


def check(case, tmp_path):
    """Run a case, and return the output of its last command."""
    print(case)
    with subject_of([case.kind] * case.size) as subject, background_runs(tmp_path) as begin:
        forget_journals()
        trial = Trial(case, subject, begin)
        if case.sabotage == "stale_data_dir":
            trial.copy_data_dir()
        getattr(subject, case.state)(case.victim)
        if case.is_busy:
            subject.keep_writing()
        before = [subject.process(index) for index in subject.intended]
        run = trial.begin(*trial.words())
        if case.interruption:
            trial.interrupt(run)
            trial.finish(run)
            run = trial.begin(*trial.words(reverses=case.reverses))
        code = trial.finish(run)
        is_gone = case.command == "member remove" and "there is no member m3" in run.text
        if case.command == "member remove" and (code in {DONE, FAILED} or is_gone):
            subject.intended.remove(2)
        if trial.added is not None and code == DONE:
            subject.intend([*subject.intended, trial.added])
        _check_outcome(trial, code if not is_gone else None, before, run.text)
        return run.text


def _check_outcome(trial, code, before, text):
    case, subject = trial.case, trial.subject
    is_safe = case.state == "healthy" or (
        case.state in HARMLESS_STATES and case.command not in ROLLING
    )
    if is_safe and not trial.is_sabotaged:
        assert code in {DONE, None}
    if code == DONE:
        assert subject.flaw() == ""
        if case.command == "migrate":
            kinds = {is_kvorum(subject.process(index).args()) for index in subject.intended}
            assert kinds == {trial.to != "stock3.6"}
    elif code == REFUSED and case.state != "wiped":  # a wiped member exits on its own
        assert [subject.process(index) for index in subject.intended] == before
        if case.state in LOST_STATES and not case.sabotage:
            trial.follow_advice(text)
            return
    if case.state in HARMLESS_STATES and not trial.is_sabotaged:
        wait_until(lambda: not subject.flaw(), subject.flaw)
    if code == FAILED and trial.is_sabotaged:  # nor may a second try report success
        if case.outgrows:
            subject.outgrow(case.victim)
        code = trial.finish(trial.begin(*trial.words()))
        assert code != DONE or subject.flaw() == ""
    # Of a member that has lost everything, only the journal knows.
    if case.size > 1 and case.sabotage != "force_new_cluster":
        endpoints = ",".join(trial.cluster.endpoints[index] for index in subject.intended)
        code = trial.finish(trial._begin("doctor", "--sample-time=0", f"--endpoints={endpoints}"))
        assert code != DONE or subject.flaw() == ""


def test_exit_code_0_implies_all_data_on_all_members(tmp_path):
    for seed in seeds(1):
        if (random := Random(seed)).random() < 0.8:
            check(draw_case(random), tmp_path)
        else:
            check_recovery(draw_recovery(random), tmp_path)


@pytest.mark.extended
def test_healthy_cluster_is_never_accused(tmp_path):
    for seed in seeds(1):
        check_healthy(draw_healthy(Random(seed)), tmp_path)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("case", "text"),
    [
        (
            Case("migrate", size=1, sabotage="empty_data_dir", outgrows=True),
            "data is lost: the revision went",
        ),
        (Case("migrate", size=1, state="force_new_cluster"), "removes all other members"),
        (Case("doctor", state="stalled"), "fails a linearizable read"),
        (Case("defrag", state="restored_alone"), "the members have diverged"),
        extended(Case("doctor", state="restored_alone", is_busy=True), "differs from the majority"),
        extended(Case("migrate", sabotage="force_new_cluster"), "m1"),
        extended(Case("migrate", state="moved_data_dir"), "does not lead to the files"),
        extended(
            Case("upgrade", "kvorum3.6", size=1, sabotage="stale_data_dir", is_busy=True),
            "data is lost",
        ),
        (
            Case("migrate", size=1, interruption="kill_member_too", reverses=True),
            "restarting it with stock etcd 3.6, as before that run",
        ),
        extended(Case("migrate", interruption="kill_member_too"), "as before that run"),
        *(
            extended(
                Case("upgrade", "kvorum3.6", size, interruption="kill_upgraded_member"),
                "starting it with 3.7 again",
            )
            for size in (1, 3)
        ),
        extended(Case("defrag", state="killed"), "m1 is unreachable"),
        extended(Case("member add", state="killed"), "m1 must be healthy"),
        extended(Case("member remove", state="paused"), "no quorum"),
    ],
    ids=lambda value: "-".join(map(str, vars(value).values())) if isinstance(value, Case) else "",
)
def test_bad_state_is_named(case, text, tmp_path):
    assert text in check(case, tmp_path)


@pytest.mark.parametrize(
    ("case", "text"),
    [
        extended(Recovery("recover-quorum", state="restored_alone"), "the members have diverged"),
        extended(Recovery("recover-quorum", state="cut_off", kill_after_s=0.2), "Verified"),
        extended(Recovery("restore --store", state="stalled", is_busy=True), "restored revision"),
        extended(Recovery("restore --store", "kvorum3.6", "files_replaced"), "restored revision"),
        extended(Recovery("recover-quorum", "kvorum3.6", "files_deleted"), "Verified"),
    ],
    ids=lambda value: value.command + "-" + value.state if isinstance(value, Recovery) else "",
)
def test_recovery_from_bad_state_is_whole_or_refused(case, text, tmp_path):
    assert text in check_recovery(case, tmp_path)


def test_divergence_of_a_member_restored_alone_is_found_offline(tmp_path):
    with subject_of(["stock3.6"] * 3) as subject:
        subject.restored_alone(0)
        for index in subject.intended:
            subject.cluster.stop(index)
        directories = [member.data_dir for member in subject.cluster.members]
        with pytest.raises(RefusedError, match="the members have diverged"):
            DataDirSource(directories, [], None, Checks(print)).snapshot(tmp_path)
