"""An operator who follows the manual, on machines that are directories and loopback addresses.

    operator.open("operate/replace-member.md", "Replace a member")
    operator.run()      # the section's next command; its output must be what the page shows

The page's 10.0.0.N is a loopback address here, and `/var/lib` and `/mnt` of machine mN are in a
directory of the test. The output is translated back before it is compared. The `operator` fixture
fails a test that leaves a command of an opened section out.

With KVORUM_REWRITE_DOCS=1, output that differs is written into the page instead. Read the diff.
"""

import contextlib
import difflib
import os
import re
import shlex
import subprocess
import sysconfig
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from string import Template

from tests.support.calls import Calls
from tests.support.cluster import Cluster
from tests.support.commands import own_address
from tests.support.servers import server_environment
from tests.support.transcript import DOCS, comparable_lines, matches, steps_of
from tests.support.waiting import wait_until

DEADLINE_S = 120.0
MACHINES = range(1, 8)


@dataclass(frozen=True)
class Command:
    """The `number`-th command under a heading."""

    page: str
    heading: str
    number: int
    text: str


@dataclass(frozen=True)
class Running:
    """A command that has been started, with stdout and stderr in one file."""

    command: Command
    process: subprocess.Popen[bytes]
    output_path: Path

    def wait_for(self, pattern: str) -> re.Match[str]:
        def search() -> re.Match[str] | None:
            has_exited = self.process.poll() is not None
            output = self.output_path.read_text()
            match = re.search(pattern, output)
            assert match or not has_exited, output
            return match

        return wait_until(search, self.output_path.read_text, timeout_s=DEADLINE_S)


class Operator:
    """Runs the commands of sections in order. Made by `following_the_manual`."""

    def __init__(self, root: Path, path: str) -> None:
        self.root = root
        self.home = root / "home"
        self.home.mkdir()
        self.cluster = Cluster(root, [])
        self.places = {f"10.0.0.{number}": own_address() for number in MACHINES}
        """What the page says → what stands for it here."""
        self.places["/srv/admin"] = str(self.home)
        self.places["/opt/kvorum/bin"] = sysconfig.get_path("scripts")
        self.variables = {"PATH": path, "XDG_STATE_HOME": f"{self.home}/.local/state"}
        self.use_endpoints(1, 2, 3)
        self.pending: list[Command] = []
        self.started: list[Running] = []
        self.unchecked: list[Command] = []
        """The commands of opened sections whose output has not been compared yet."""

    def use_endpoints(self, *numbers: int) -> None:
        urls = ",".join(f"http://10.0.0.{number}:2379" for number in numbers)
        self.variables["ETCDCTL_ENDPOINTS"] = self.translate(urls)

    def translate(self, text: str, machine: str = "m1") -> str:
        """Turn the page's addresses and paths into those of the test."""
        own = {path: f"{self.root}/{machine}{path}" for path in ("/var/lib", "/mnt")}
        return _replace(text, own | self.places)

    def translate_back(self, text: str) -> str:
        text = re.sub(rf"{re.escape(str(self.root))}/m\d(?=/)", "", text)
        return _replace(text, {here: there for there, here in self.places.items()})

    # The members.

    def add_member(self, number: int, kind: str = "kvorum", flags: Sequence[str] = ()) -> int:
        """Prepare a member on machine `number`, and return its index in `cluster`."""
        host = self.places[f"10.0.0.{number}"]
        index = self.cluster.add_server(kind, host=host, peer_port=2380, flags=flags)
        member = self.cluster.members[index]
        member.name, member.client_port = f"m{number}", 2379
        member.data_dir = Path(self.translate("/var/lib/etcd", member.name))
        member.data_dir.parent.mkdir(parents=True, exist_ok=True)
        return index

    def start_cluster(self, kind: str = "kvorum", size: int = 3, flags: Sequence[str] = ()) -> None:
        """Start m1 and so on, with m1 as the leader."""
        numbers = range(1, size + 1)
        for number in numbers:
            self.add_member(number, kind, flags)
        self.use_endpoints(*numbers)
        self.cluster.start()
        self.cluster.wait_healthy()
        self.cluster.move_leader(0)

    def start_member(self, command: str) -> int:
        """Run an `etcd` command of the page, or of a command's output, on its member's machine."""
        name = re.search(r"--name[= ](m\d)", command)[1]
        program, *flags = shlex.split(self.translate(command, name).replace("\\\n", ""))
        assert program == "etcd"
        index = self.add_member(int(name[1:]), flags=flags)
        self.cluster.members[index].start()
        return index

    def start_printed_member(self, running: Running, name: str) -> int:
        """Wait until a command prints how to start a member, and do that."""
        printed = running.wait_for(rf"etcd \\\n +--name={name} (?:.*\\\n)*.*[^\\]\n")
        return self.start_member(self.translate_back(printed[0]))

    def put(self, key: str, *values: str) -> None:
        with Calls(self.cluster.targets[self.cluster.running()[0]]) as calls:
            for value in values:
                calls.put(key.encode(), value.encode())

    # The commands.

    def open(self, page: str, heading: str) -> None:
        """Turn to a section, without its subsections. test_manual.py looks for these calls."""
        assert not self.pending, "the previous section has commands left"
        steps = [step for step in steps_of((DOCS / page).read_text()) if step.heading == heading]
        assert steps, f"{page} has no commands under {heading!r}"
        self.pending = [Command(page, heading, n, step.command) for n, step in enumerate(steps)]
        self.unchecked += self.pending

    def begin(self, *, on: str = "m1", prefix: Sequence[str] = ()) -> Running:
        """Start the next command on a machine. `finish` checks it."""
        return self.start(self.pending.pop(0), on=on, prefix=prefix)

    def repeat(self, command: Command, *, prefix: Sequence[str] = ()) -> None:
        """Run a command again where the page says so, without showing the output again."""
        running = self.start(command, prefix=prefix)
        assert running.process.wait(DEADLINE_S) == 0, running.output_path.read_text()

    def start(self, command: Command, *, on: str = "m1", prefix: Sequence[str] = ()) -> Running:
        """Start any command on a machine. The variables of an `export` stay set."""
        output_path = self.root / f"output{len(self.started)}"
        script = self.translate(command.text, on)
        if re.match(r"(\w+=\S+ )*(kvorum|etcd|etcdctl) ", script):
            script = f"exec env {script}"  # so that a signal reaches it
        elif script.startswith("export "):
            expanded = Template(script).substitute(self.variables, PWD=self.home)
            self.variables |= dict(word.split("=", 1) for word in shlex.split(expanded)[1:])
        with output_path.open("wb") as output:
            process = subprocess.Popen(
                [*prefix, "sh", "-ec", script],
                cwd=self.home,
                env=server_environment(self.variables),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.started.append(Running(command, process, output_path))
        return self.started[-1]

    def finish(self, running: Running, code: int = 0) -> str:
        """Wait for a command, check its exit code and output, and return the latter."""
        actual_code = running.process.wait(DEADLINE_S)
        output = running.output_path.read_text()
        assert actual_code == code, f"$ {running.command.text}\n{output}"
        self.check(running.command, output)
        return output

    def run(self, code: int = 0, *, on: str = "m1", prefix: Sequence[str] = ()) -> str:
        return self.finish(self.begin(on=on, prefix=prefix), code)

    def run_rest(self) -> None:
        while self.pending:
            self.run()

    def check_log(self, command: Command, index: int) -> None:
        """Compare the log of a member, once it serves, with what the page shows for its start."""
        self.cluster.wait_log(index, "ready to serve client requests")
        self.check(command, self.cluster.members[index].log_text())

    def check(self, command: Command, output: str) -> None:
        """Compare a command's output with the page."""
        self.unchecked.remove(command)
        output = self.translate_back(output)
        text = (DOCS / command.page).read_text()
        step = [step for step in steps_of(text) if step.heading == command.heading][command.number]
        if matches(step.shown, output):
            return
        if os.environ.get("KVORUM_REWRITE_DOCS"):
            start, end = step.span
            lines = "".join(f"{line.rstrip()}\n" for line in output.splitlines())
            (DOCS / command.page).write_text(text[:start] + lines + text[end:])
            return
        difference = difflib.ndiff(comparable_lines(step.shown), comparable_lines(output))
        lines = "\n".join(difference)
        raise AssertionError(f"{command.page} shows (-), but `{command.text}` prints (+):\n{lines}")


def _replace(text: str, replacements: Mapping[str, str]) -> str:
    pattern = "|".join(map(re.escape, sorted(replacements, key=len, reverse=True)))
    return re.sub(rf"(?<!\w)(?:{pattern})(?!\d)", lambda match: replacements[match[0]], text)


@contextlib.contextmanager
def following_the_manual(root: Path, path: str) -> Iterator[Operator]:
    """Yield an operator with the commands of `path`. Afterwards, kill what they have started."""
    operator = Operator(root, path)
    try:
        yield operator
    finally:
        for running in operator.started:
            running.process.kill()
            running.process.wait()
        operator.cluster.close()
    assert not operator.unchecked, "commands of the page were not run, or not checked"
