"""Flag values from a shell, and keys, values and names from a cluster, may be anything."""

import json
import random
from collections.abc import Iterator
from typing import Any

import pytest

from kvorum.cli.etcdctl.root import ROOT as ETCDCTL
from kvorum.cli.kvorum.program import run
from kvorum.cli.kvorum.root import ROOT
from kvorum.cli.shared.cobra import Command, Group
from kvorum.cli.shared.program import run_program
from kvorum.cli.shared.stdio import escape
from kvorum.ops.keys.sizes import Usage, build_tree, key_prefix
from tests.support.calls import Calls
from tests.support.seeds import seeds
from tests.support.servers import start_server

PIECES = ["a", "é", "/", "/", "//", ":", " ", "\n", "\r", "\x1b[2J", "\x7f", "\x9b", "\u202e", "\\"]
SURROGATES = ["\ud83d", "\udc9b"]


def commands(group: Group, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Command]]:
    for name in group.names:
        child = group.child(name)
        if isinstance(child, Group):
            yield from commands(child, (*path, name))
        else:
            yield (*path, name), child


def test_empty_value_is_a_usage_error_for_every_flag(capfd: pytest.CaptureFixture[str]) -> None:
    accepted = set()
    for path, command in commands(ROOT):
        for flag in command.flags:
            # --help keeps a command that takes the value from running.
            status = run([*path, f"--{flag.name}=", "--help"])
            if status == 0:
                accepted.add((*path, flag.name))
            else:
                assert status == 2, (path, flag.name)
                assert f"--{flag.name}" in capfd.readouterr().err
    assert accepted == {("defrag", "defrag-rule"), ("defrag", "user")}  # as in etcd-defrag
    assert run(["doctor", "--endpoints=a,,b", "--help"]) == 2
    assert run(["doctor", "--output=xml", "--help"]) == 2
    assert run_program(ETCDCTL, ["get", "--user=", "--write-out=", "--help"]) == 0


def random_text(rng: random.Random, chunks: list[str] = PIECES) -> str:
    return "".join(rng.choices(chunks, k=rng.randint(1, 8)))


def random_json(rng: random.Random, depth: int = 3) -> Any:
    if depth and rng.random() < 0.7:
        names = ["metadata", "managedFields", "kind", "data", random_text(rng, PIECES + SURROGATES)]
        return {name: random_json(rng, depth - 1) for name in rng.sample(names, 3)}
    return rng.choice([1, None, [], [2], "Secret", random_text(rng, PIECES + SURROGATES)])


def test_escaped_text_is_printable_and_json_keeps_its_meaning() -> None:
    for seed in seeds(500):
        text = random_text(random.Random(seed), [*PIECES, "\ud83d", "\U000e0001"])
        assert escape(text, keep="").isprintable()
        assert json.loads(escape(json.dumps(text, ensure_ascii=False))) == text


def test_tree_puts_each_key_under_its_prefix() -> None:
    for seed in seeds(500):
        rng = random.Random(seed)
        separator = rng.choice([b"/", b"//", b":"])
        path = key_prefix(random_text(rng).encode(), separator, rng.randint(1, 5))
        directory, names = build_tree([(path, Usage(keys=1))], separator), b""
        while directory.children:
            (directory,) = directory.children.values()
            names += directory.name
        assert (names, directory.usage.keys) == (path, 1)


@pytest.mark.slow
def test_no_command_crashes_or_prints_control_characters(capfd: pytest.CaptureFixture[str]) -> None:
    with start_server(name="m\x1b[2J") as server, Calls(server.target) as calls:

        def check(*words: str, code: int = 0) -> None:
            for form in ("text", "json"):
                assert run([*words, f"--endpoints={server.target}", f"--output={form}"]) == code
                out, err = capfd.readouterr()
                assert (out + err).replace("\n", "").isprintable(), words
                if form == "json" and not code:
                    json.loads(out)

        check("member", "list")
        check("member", "remove", "m\x1b[2J\x9b", code=2)
        check("doctor", "--all", "--sample-time=0")
        calls.put(b"/deep", b'{"a":' * 900 + b"1" + b"}" * 900)
        calls.put(b"/deep", rb'{"metadata":{"managedFields":1},"a":"\ud83d"}')
        check("keys", "history", "--kubernetes", "/deep")
        for seed in seeds(3):
            rng, prefix = random.Random(seed), f"/registry{seed}/"
            keys = [prefix + random_text(rng) for _ in range(20)]
            for key in keys * 2:
                calls.put(key.encode(), json.dumps(random_json(rng)).encode())
            for flags in ([], ["--kubernetes"]):
                check("keys", "tree", prefix, "--depth=9", *flags)
                check("keys", "top", prefix, "--history=false", *flags)
                check("keys", "diff", prefix, "--from-revision=1", *flags)
                check("keys", "rollback", prefix, "--to-revision=1", "--dry-run", *flags)
            for key in keys[:6]:
                check("keys", "history", key, "--kubernetes")


def test_password_of_random_bytes_is_an_error(capfd: pytest.CaptureFixture[str]) -> None:
    assert run(["member", "list", "--endpoints=127.0.0.1:1", "--user=root:\udcff"]) == 1
    assert "not valid UTF-8" in capfd.readouterr().err
