"""Builds the commands that messages advise, so that they work when pasted into the same shell."""

import shlex
from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from typing import Final

from kvorum.client import parse_endpoint
from kvorum.golang.quote import to_bytes
from kvorum.ops.status.cluster_status import ClusterView

_NEEDS_OTHER_MEMBER: Final = " Its --endpoints must include a member that keeps running."


@dataclass(frozen=True, kw_only=True)
class PrintedCommands:
    """How a command in the operator's shell reaches one cluster."""

    flags: Mapping[str, str]
    """The connection flags by name, without a password."""
    endpoints: Sequence[str]
    """Those that the flags, or the default, lead to."""
    variables: Mapping[str, str]
    """By flag, the name of its variable, if the shell exports that."""
    inherited: Set[str]
    """The flags whose values have come from those variables."""
    connects: Callable[[Sequence[str]], bool]
    """Returns whether the `kvorum` command with these arguments takes connection flags."""
    paths: Mapping[str, str] = field(default_factory=dict)
    """Of the programs that the shell would not find."""
    is_tunneled: bool = False
    """Members are running that cannot be reached from here."""

    def line(self, program: str, *args: str) -> str:
        """Return a command of `kvorum` or `etcdctl` that reaches the cluster."""
        assignments, flags = [], []
        for name, value in self.flags.items():
            if name in self.inherited:
                continue
            if program == "etcdctl" and name in self.variables:  # it exits if it gets both
                assignments.append(f"{self.variables[name]}={_shell_word(value)}")
            else:
                flags.append(f"--{name}={value}")
        end = args.index("--") if "--" in args else len(args)
        words = self.paths.get(program, program), *args[:end], *flags, *args[end:]
        return " ".join([*assignments, *map(_shell_word, words)])

    def pinned(self) -> PrintedCommands:
        """Return commands that also work in a shell without the variables."""
        return replace(self, inherited=frozenset())

    def at(self, view: ClusterView) -> PrintedCommands:
        """Return commands for the URLs at which the members have just responded.

        Advice may be to stop the member at the given endpoint. An advertised URL that has not
        responded is left out: through a tunnel it is dead, or leads to another cluster.
        """
        responding = [member for member in view.members if member.endpoint]
        voters = [member for member in responding if not member.is_learner]
        urls = [member.endpoint for member in view.voting or voters or responding]
        given = {parse_endpoint(url).address for url in self.endpoints}
        is_given = all(parse_endpoint(url).address in given for url in urls)
        commands = replace(self, is_tunneled=bool(view.out_of_reach))
        if not urls or (is_given and not view.foreign_endpoints):
            return commands
        flags = {"endpoints": "", **self.flags} | {"endpoints": ",".join(urls)}
        return replace(commands, flags=flags, inherited=self.inherited - {"endpoints"})

    def complete(self, advice: str) -> str:
        """Return a text with `line` in place of each command that it has in backquotes."""
        parts = advice.split("`")
        stops_member = any(
            span.startswith("kvorum member replace") and "--help" not in span
            for span in parts[1::2]
        )
        parts[1::2] = map(self._complete, parts[1::2])
        return "`".join(parts) + _NEEDS_OTHER_MEMBER * (stops_member and self.is_tunneled)

    def _complete(self, span: str) -> str:
        """Add the connection flags to a quoted command that needs them. Other text stays."""
        program, _, rest = span.partition(" ")
        if program not in {"kvorum", "etcdctl", "etcdutl"} or not rest:
            return span
        try:
            args = shlex.split(rest)
        except ValueError:  # a member's name has a backquote
            return span
        # --local is for each node in turn, and --data-dir for a stopped member.
        names = {word.partition("=")[0] for word in args}
        is_whole = not names.isdisjoint({"--help", "--endpoints", "--local", "--data-dir"})
        if not is_whole and (program == "etcdctl" or (program == "kvorum" and self.connects(args))):
            return self.line(program, *args)
        return f"{_shell_word(self.paths.get(program, program))} {rest}"


def _shell_word(word: str) -> str:
    """Quote a word so that `escape` leaves it as it is."""
    if word.isprintable():
        return shlex.quote(word)
    return "$'" + "".join(f"\\x{byte:02x}" for byte in to_bytes(word)) + "'"
