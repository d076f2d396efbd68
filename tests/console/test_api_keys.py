"""The table of a prefix, undo commands, highlighting and previews, against models."""

import asyncio
import json
import os
import shlex
import sys
from random import Random
from typing import Any

import pytest

from kvorum.client import op_put
from kvorum.console import lexer, syntax
from kvorum.console.api.table import ROWS_MAX
from kvorum.console.previews import changes, excerpt, find, kubectl_edit
from kvorum.console.syntax import UNCHECKED
from kvorum.console.values import Value, editable_text
from kvorum.ops.keys.browse import prefix_below
from kvorum.ops.keys.kubernetes import ENCRYPTED
from kvorum.ops.keys.names import format_key, parse_key
from kvorum.proto.kv_pb2 import KeyValue
from tests.console.conftest import Site
from tests.console.shell import run_commands
from tests.support.console.running import Console, start_console
from tests.support.seeds import seeds


def put_all(site: Site, values: dict[bytes, bytes]) -> None:
    puts = [op_put(key, value) for key, value in values.items()]
    for at in range(0, len(puts), 100):
        site.etcd.call(lambda client: client.kv.txn().then(*puts[at : at + 100]).commit())  # noqa: B023


def all_rows(console: Console, start: str | None = "", **arguments: str) -> list[dict[str, Any]]:
    rows = []
    while start is not None:
        lines = console.post("table", start=start, **arguments).lines
        page, start = [row for line in lines for row in line["rows"]], lines[-1]["next"]
        assert len(page) == ROWS_MAX or (start is None and len(page) < ROWS_MAX)
        rows += page
    return rows


def children_of(prefix: bytes, keys: list[bytes]) -> list[bytes]:
    under = (key for key in keys if key.startswith(prefix))
    paths = (key if (up := prefix_below(prefix, key)) == prefix else up for key in under)
    return list(dict.fromkeys(paths))


def test_pages_filter_counts_and_jump_equal_the_model(site: Site) -> None:
    """Alice may read only some of the keys. Some children have more keys than a scan's page."""
    stems = [b"/team/m", b"/team/a/m", b"/team/a/m/", b"/team/a/mA/", b"/team/m\xff/"]
    for seed in seeds(2):
        random = Random(seed)
        put_all(
            site,
            {
                stem + bytes(random.choices(b"\0/aAbz\xff", k=random.randrange(6))): b"v" * size
                for stem in stems
                for size in range(120)
            },
        )
        values = site.etcd.get_prefix("/team/")
        for console, allowed in ((site.root, b"/team/"), (site.alice, b"/team/a/")):
            keys = sorted(key for key in values if key.startswith(allowed))
            for prefix in (b"/team/", b"/team/a/", b"/team/a/m"):
                name, children = prefix.decode(), children_of(prefix, keys)
                for needle in ("", random.choice(["M", "a", "Ab", "z/", "absent"])):
                    rows = all_rows(console, prefix=name, filter=needle)
                    wanted = needle.lower().encode()
                    assert [(parse_key(row["path"]), row.get("size")) for row in rows] == [
                        (path, None if prefix_below(prefix, path) != prefix else len(values[path]))
                        for path in children
                        if wanted in path[len(prefix) :].lower()
                    ]
                paths = [prefix, *[path for path in children if path.endswith(b"/")][:5]]
                lines = console.post("counts", prefix=name, paths="\n".join(map(format_key, paths)))
                assert [line["count"] for line in lines.lines] == [
                    sum(key.startswith(path) for key in keys) for path in paths
                ]
                key = random.choice([key for key in keys if key[len(prefix) :] and key > prefix])
                for target in (key, key[:-1], key + b"b"):
                    if target.startswith(prefix) and target != prefix:
                        check_jump(console, prefix, target, keys, random)
        for stem in stems:
            site.etcd.delete_prefix(stem)


def check_jump(
    console: Console, prefix: bytes, target: bytes, keys: list[bytes], random: Random
) -> None:
    name = target[len(prefix) :]
    text = target if name.startswith(b"/") else random.choice([name, target])
    found = console.call("jump", prefix=format_key(prefix), text=format_key(text))
    if target in keys:
        assert found == {"key": format_key(target)}
        return
    parent = parse_key(found["prefix"])
    assert target.startswith(parent)
    assert b"/" not in target[len(parent) + 1 :]
    shown = [row for line in console.post("table", **found).lines for row in line["rows"]]
    later = children_of(parent, [key for key in keys if key >= target])
    assert [parse_key(row["path"]) for row in shown] == later[:ROWS_MAX]


def delete_and_undo(console: Console, **deleted: str) -> list[str]:
    revision = console.call("delete-preview", **deleted)["revision"]
    revision = console.call("delete", revision=revision, **deleted)["revision"]
    return list(console.call("undo", revision=revision, **deleted)["commands"])


def test_undo_restores_more_than_one_rollback_can_and_nothing_else(site: Site) -> None:
    prefix = b"-\xff'\n"
    site.etcd.put(prefix + b"deleted earlier", "")
    site.etcd.delete(prefix + b"deleted earlier")
    values = {prefix: b"small", prefix + b"a": b"a" * 750_000, prefix + b"b\0": b"b" * 750_000}
    for key, value in values.items():
        site.etcd.put(key, value)
    commands = delete_and_undo(site.root, prefix=format_key(prefix))
    assert len(commands) == 1
    site.etcd.put(prefix + b"a later key", "")
    for key in (prefix, prefix + b"a"):
        site.etcd.put(key, "of a later deletion")
        site.etcd.delete(key)
    run_commands("\n".join(commands))
    assert site.etcd.get_prefix(prefix) == {**values, prefix + b"a later key": b""}
    site.etcd.delete_prefix(prefix)


@pytest.mark.extended
def test_undo_names_the_user_without_the_password_and_takes_a_key_with_nul(site: Site) -> None:
    cert, key = site.certificates.client
    flags = [f"--cert={os.path.relpath(cert)}", f"--key={key}", "--user=alice:password"]
    flags.append("--allow-writes")
    site.etcd.put("/team/a/nul\0key", "kept")
    with start_console(*site.flags, *flags) as alice:
        [command] = delete_and_undo(alice, key='"/team/a/nul\\x00key"')
    assert {"--user=alice", f"--cert={cert}"} <= {*shlex.split(command)}
    assert "password" not in command
    run_commands(f"{command} --password=password")
    assert site.etcd.get("/team/a/nul\0key") == b"kept"
    site.etcd.delete("/team/a/nul\0key")


def test_undo_restores_more_keys_than_a_transaction_has_operations(site: Site) -> None:
    values = {b"/undone/%d" % number: b"v" for number in range(129)}
    put_all(site, values)
    [command] = delete_and_undo(site.root, prefix="/undone/")
    run_commands(command)
    assert site.etcd.get_prefix("/undone/") == values
    site.etcd.delete_prefix("/undone/")


def test_a_value_is_editable_text_if_a_text_area_can_return_it() -> None:
    parts = ["a", "\xa0", "\u3000", "\u200c", "👩\u200d💻", "\r\n", "\n", "\r"]
    for seed in seeds(200):
        text = "".join(Random(seed).choices(parts, k=5))
        held, data = text.replace("\r\n", "\n").replace("\r", "\n"), text.encode()
        assert editable_text(data) == (text if text in {held, held.replace("\n", "\r\n")} else None)
        assert editable_text(data + b"\0") is editable_text(data + b"\xff") is None
        assert Value(KeyValue(value=data), reveal=False).formats[0] == "text"


def test_tokens_cover_the_text_in_utf16_units() -> None:
    parts = ["{", "}", '"😀"', ":", " ", "\r\n", "\n", "- ", "1", "<b>", "#", "\ufeff", "\t", "a"]
    for seed in seeds(100):
        random = Random(seed)
        text = "".join(random.choices(parts, k=30))
        tokens = lexer.tokens(text, "", random.choice(["a.json", "a.yaml", "a.xml", "a.toml"]))
        assert sum(length for _, length in tokens) == len(text.encode("utf-16-le")) // 2


@pytest.mark.parametrize(
    ("before", "after", "language"),
    [
        ('{"a": 1}', '{"a": 1,}', "JSON"),
        ("[1]", "[NaN]", "JSON"),
        ("[1]", "", "JSON"),
        ("[1]", f"[{'9' * 5000}]", ""),
        ("a: 1", "a: 1\n b: 2", "YAML"),
        ("a: 1", "a: *undefined", "YAML"),
        ("a: 1", "a: \0", "YAML"),
        ("a: 1", "a: !Ref b\n---\nc: 2", ""),
        ("a: &x 1", "a: &x 1\nb: *x", ""),
        ("plain text", "{", ""),
        ("3", "{", ""),
        ('{"broken', "{", ""),
    ],
    ids=range(12),
)
def test_only_breaking_valid_json_or_yaml_is_a_problem(
    before: str, after: str, language: str
) -> None:
    problem = lexer.problem(before, after)
    assert f"valid {language}," in problem if language else not problem


def test_hostile_values_are_shown_plain_and_never_count_as_checked(site: Site) -> None:
    site.etcd.put("/hostile", "[]")
    assert site.root.call("check", key="/hostile", value="[" * 200_000)["warning"] == UNCHECKED
    assert not site.root.call("highlight", text="[" * 200_000)["tokens"]
    tokens = site.root.call("highlight", text="[1," * 200_000, language="json")["tokens"]
    assert 0 < len(tokens) <= lexer.TOKENS_MAX
    site.etcd.delete("/hostile")


def test_lexer_that_hangs_is_replaced_and_blocks_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    hanging = (
        "import re; from kvorum.console import lexer; lexer.DEADLINE_S = 0.3;"
        "lexer.problem = lambda *_: re.match('(a+)+b', 'a' * 99); lexer.main()"
    )

    async def ask() -> None:
        with monkeypatch.context() as patched:
            patched.setattr(syntax, "COMMAND", (sys.executable, "-c", hanging))
            check = asyncio.create_task(syntax.syntax_warning("[]", "[]"))
            await asyncio.sleep(0)  # the request is sent, and the loop still runs
            assert not check.done()
            assert await check == UNCHECKED
        assert await syntax.highlight("1", "json", "") == [["number", 1]]

    monkeypatch.setattr(syntax, "_WORKER", syntax._Worker())
    asyncio.run(ask())


def test_a_match_is_found_in_any_case_and_its_excerpt_has_whole_characters() -> None:
    for seed in seeds(300):
        random = Random(seed)
        text = "".join(random.choices("aAäÄΣσςİß😀 ", k=30))  # noqa: RUF001
        at = random.randrange(28)
        part = text[at : at + 3]
        needle = "".join(one.swapcase() if one in "aAäÄΣσ" else one for one in part)  # noqa: RUF001
        match = find(text.encode(), needle.encode(), ignore_case=True)
        assert match
        before, found, after = excerpt(text.encode(), match, 5, 5)
        assert found.casefold() == part.casefold()
        assert (before + found + after).strip("…") in text
        exact = find(text.encode(), needle.encode(), ignore_case=False)
        assert bool(exact) == (needle in text)


def test_a_change_names_its_fields_or_its_first_line() -> None:
    def changed(before: bytes, after: bytes) -> list[str]:
        return changes(KeyValue(value=before, version=1), KeyValue(value=after, version=2))

    assert changed(b'{"a":[1],"b":"x"}', b'{"a":[1,null]}') == [
        "a[1]: (none) → null",
        'b: "x" → (none)',
    ]
    assert changed(b"[0,0,0,0,0]", b"[1,1,1,1,1]")[-1] == "and 2 more"
    assert changed(b"a\nb\nc", b"a\n B\nc") == ["line 2: B"]
    assert changed(b"a\nb\nc", b"a\nb") == ["line 3: (removed)"]
    assert changed(b"a", b"b") == []


def test_kubectl_edit_is_offered_only_for_what_an_api_server_stores() -> None:
    def command(key: bytes, **metadata: str) -> str:
        value = json.dumps({"apiVersion": "v1", "kind": "Node", "metadata": metadata}).encode()
        return kubectl_edit(KeyValue(key=key, value=value if metadata else ENCRYPTED))

    assert command(b"/registry/minions/a", name="a") == "kubectl edit node a"
    assert command(b"/registry/minions/a") == "kubectl edit nodes a"
    assert command(b"/registry/a.io/bs/shop/c") == "kubectl edit bs.a.io c --namespace=shop"
    assert command(b"/registry/minions/a", name="--server=b") == "kubectl edit RESOURCE NAME"
    assert command(b"/manifests/a", name="a") == ""
    assert command(b"/registry/masterleases/10.0.0.1") == command(b"/registry/ranges/a") == ""
