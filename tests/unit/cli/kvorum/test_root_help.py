"""The help of `kvorum` and of its commands."""

import re
from collections.abc import Iterator

import pytest

from kvorum.cli.etcdctl.root import ROOT as ETCDCTL
from kvorum.cli.etcdutl.root import ROOT as ETCDUTL
from kvorum.cli.kvorum.program import run
from kvorum.cli.kvorum.root import ROOT
from kvorum.cli.shared.cobra import Command, Group, find
from kvorum.cli.shared.helptext import help_of


def reported(capfd: pytest.CaptureFixture[str], *words: str) -> str:
    assert run([*words, "--help"]) == 0
    return capfd.readouterr().out


def test_root_help_fits_on_a_screen_and_points_to_subcommands(
    capfd: pytest.CaptureFixture[str],
) -> None:
    text = reported(capfd)
    assert len(text.splitlines()) <= 50
    assert not [name for name in ROOT.names if f"\n  {name} " not in text]
    assert "\n  keys COMMAND " in text
    assert "Run 'kvorum COMMAND --help' for more." in text


def test_help_of_a_group_shows_its_commands(capfd: pytest.CaptureFixture[str]) -> None:
    text = reported(capfd, "keys")
    assert "\n  rollback   Roll back all keys" in text
    assert "Run 'kvorum keys COMMAND --help' for more." in text
    text = reported(capfd, "deploy")
    assert "Usage: kvorum deploy [flags] FILE\n" in text
    assert "Run 'kvorum deploy FILE --help' for more." in text


def command_paths(command: Command | Group, path: tuple[str, ...] = ()) -> Iterator[list[str]]:
    yield list(path)
    if isinstance(command, Group):
        for name in command.names:
            yield from command_paths(command.child(name), (*path, name))


@pytest.mark.parametrize("root", [ROOT, ETCDCTL, ETCDUTL], ids=lambda root: root.name)
def test_help_of_every_command_has_a_usage_line_and_no_placeholder(root: Group) -> None:
    for path in command_paths(root):
        text = help_of(root, find(root, path))
        usage, summary, *_ = (" ".join(part.split()) for part in text.split("\n\n"))
        name, _, arguments = usage.partition(" [flags]")
        assert name == " ".join(["Usage:", root.name, *path])
        for word in arguments.split():
            assert re.fullmatch(r"[^a-z]+|[a-z]+(\|[a-z]+)+|\[options\]", word), usage
        assert arguments.count("[") == arguments.count("]"), usage
        assert re.fullmatch(r"[A-Z].*[^.]\.", summary), usage
        assert not re.findall(r"PROGRAM|\{\w*\}|%[sdrv]\b", text), usage


def test_completion_help_names_the_program(capfd: pytest.CaptureFixture[str]) -> None:
    assert "source <(kvorum completion bash)\n" in reported(capfd, "completion")
