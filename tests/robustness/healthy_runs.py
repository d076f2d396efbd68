"""The other direction of the model test of the commands: they never accuse a healthy cluster.

Every command exits with 0, in its dry run too, and `doctor` finds no problem before or after. The
only exceptions are the refusals in `REFUSALS`. The test then does what the message says, after
which the command must succeed.
"""

import re
import shlex
import signal
from dataclasses import dataclass

from tests.robustness.healthy_states import LAYOUTS, TRAITS, healthy_cluster
from tests.support.background import background_runs, start_with_printed_flags
from tests.support.cluster import command_of
from tests.support.ops_cli import DONE, REFUSED, forget_journals
from tests.support.servers import free_port
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

COMMANDS = ("migrate", "upgrade", "defrag", "member add", "member remove", "backup")
REFUSALS = {
    ("migrate", "mixed_versions"): "the members run different versions",
    ("member add", "learner"): "is already joining",
}
RESTART = "--restart-command=echo restart $MEMBER"
_RESTARTS = re.compile(
    r"(?m)^m(\d): (?:stop it, and start|restarting it with) (stock etcd|Kvorum|3)\D*3?\.(\d)"
)


@dataclass(frozen=True)
class HealthyCase:
    command: str
    traits: tuple[str, ...]
    kind: str = "stock3.6"
    size: int = 3
    is_local: bool = True
    value_bytes: int = 6000
    """Of the values that nearly fill the quota."""


def draw_healthy(random):
    command = random.choice(COMMANDS)
    traits = {trait for trait in (*TRAITS, *LAYOUTS) if random.random() < 0.25}
    size = 3 if command == "member remove" else random.choice((1, 3, 3))
    if size == 1:
        traits.discard("mixed_versions")
    if "nearly_full" in traits:  # they would fill it
        traits -= {"busy", "expiring_leases"}
    if command == "member add":  # a new member gets no network namespace
        traits.discard("realistic")
    is_local = not traits & {"realistic", "mixed_versions", "nearly_full"} and random.random() < 0.5
    return HealthyCase(
        command,
        tuple(sorted(traits)),
        kind=random.choice(("stock3.6", "kvorum3.6")),
        size=size,
        is_local=is_local,
        value_bytes=random.choice((200, 1000, 4200, 6000)),
    )


class _Operator:
    """Runs commands, and starts or restarts the members that they ask for."""

    def __init__(self, case, healthy, begin):
        self.case, self.healthy, self._begin = case, healthy, begin
        self.subject, self.cluster = healthy.subject, healthy.cluster
        self.new_name = f"m{len(self.cluster.members) + 1}"
        self.added = None

    def begin(self, *words):
        return self._begin(*words, *self.healthy.flags, prefix=self.healthy.prefix)

    def run(self, *words):
        run, restarted = self.begin(*words), []

        def is_over():
            has_ended = run.process.poll() is not None
            for restart in (
                [] if "--local" in words else _RESTARTS.findall(run.text)[len(restarted) :]
            ):
                if RESTART in words and f"restart m{restart[0]}\n" not in run.text:
                    break
                restarted.append(restart)
                kind = "stock" if restart[1] == "stock etcd" else "kvorum"
                self.restart(int(restart[0]) - 1, f"{kind}3.{restart[2]}")
            if self.added is None and f"Start {self.new_name}" in run.text:
                flags = run.command_of(self.new_name)
                self.added = start_with_printed_flags(self.cluster, self.case.kind, flags)
            return has_ended

        wait_until(is_over, lambda: run.text, timeout_s=200)
        print(f"$ kvorum {shlex.join(words)}\n{run.text}")
        assert "Traceback" not in run.text
        return run

    def restart(self, index, kind):
        member = self.cluster.members[index]
        self.cluster.stop(index)
        old = command_of(self.cluster.kinds[index])[0]
        command, flags = command_of(kind)
        member.command = member.command[: -len(old)] + command
        member.extra_flags = [one for one in member.extra_flags if "emulated" not in one] + flags
        self.cluster.kinds[index] = kind
        self.cluster.start(index)

    def words(self):
        case, folder = self.case, self.cluster.folder
        if case.command == "member add":
            urls = (f"--{who}-url=http://127.0.0.1:{free_port()}" for who in ("peer", "client"))
            return ["member", "add", self.new_name, *urls, "--wait=60s"]
        if case.command == "member remove":
            return ["member", "remove", "m3"]
        if case.command == "defrag":
            return ["defrag", "--cluster", "--move-leader", "--auto-disalarm"]
        if case.command == "backup":
            (folder / "store").mkdir()
            return ["backup", "--once", f"--store={folder / 'store'}"]
        is_stock, flags = (
            case.kind == "stock3.6",
            [f"--backup={folder / 'backup.db'}", "--wait=90s"],
        )
        if case.command == "upgrade":  # by hand, a stock member becomes Kvorum on the way
            how = "--local" if case.is_local and not is_stock else RESTART
            return ["upgrade", "run", "--to=3.7", how, *flags]
        if not is_stock and "mixed_versions" not in case.traits:
            flags += ["--to=etcd", *[f"--binary={require_stock('3.6').etcd}"] * case.is_local]
        return ["migrate", "--local" if case.is_local else RESTART, *flags]

    def leave_journal(self):
        """Try an upgrade, and press Ctrl-C at its first prompt."""
        run = self.begin("upgrade", "run", "--to=3.7", f"--backup={self.cluster.folder / 'try.db'}")
        assert run.wait_for_output(": stop it"), run.text
        run.process.send_signal(signal.SIGINT)
        run.process.wait()

    def follow(self, refusal):
        """Do what a refusal suggests."""
        reasons = [REFUSALS.get((self.case.command, trait)) for trait in self.case.traits]
        assert any(reason in refusal for reason in filter(None, reasons)), refusal
        if quotas := re.findall(r"Restart the member with (--quota-backend-bytes=\d+)", refusal):
            for index in self.cluster.running():
                self.cluster.members[index].extra_flags.append(quotas[0])
                self.restart(index, self.cluster.kinds[index])
                wait_until(lambda: self.run("member", "list").process.returncode == DONE, "health")
            return
        words = shlex.split(re.search("`kvorum ((?:upgrade|member add) [^`]*)`", refusal)[1])
        if words[0] == "upgrade":
            words.append(f"--backup={self.cluster.folder / 'upgrade.db'}")
        assert self.run(*words).process.returncode == DONE
        if words[0] == "member":
            self.subject.intended.append(self.subject.learners.pop())


def check_healthy(case, tmp_path):
    """Run a case, and return the output of its command."""
    print(case)
    forget_journals()
    with (
        healthy_cluster(case.kind, case.size, case.traits, case.value_bytes) as healthy,
        background_runs(tmp_path) as begin,
    ):
        operator, subject = _Operator(case, healthy, begin), healthy.subject
        if "old_journal" in case.traits:
            operator.leave_journal()
        assert operator.run("doctor", "--sample-time=0").process.returncode == DONE
        assert operator.run("member", "list").process.returncode == DONE
        words = operator.words()
        for _ in REFUSALS:
            if (dry_run := operator.run(*words, "--dry-run")).process.returncode != REFUSED:
                break
            assert operator.run(*words).process.returncode == REFUSED
            operator.follow(dry_run.text)
        assert dry_run.process.returncode == DONE
        run = operator.run(*words)
        assert run.process.returncode == DONE
        if case.command == "member remove":  # doctor reports an endpoint without a member
            wait_until(lambda: subject.process(2) is None, "it no longer serves behind a balancer")
            healthy.flags[0] = re.sub(rf",{subject.cluster.endpoints[2]}\b", "", healthy.flags[0])
        assert operator.run("doctor", "--sample-time=0").process.returncode == DONE
        healthy.finish()
        if case.command == "member remove":
            subject.intended.remove(2)
        subject.intend(subject.intended + [operator.added] * (operator.added is not None))
        assert subject.flaw() == ""
        return run.text
