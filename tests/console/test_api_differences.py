"""Diffs and the History list show what has changed, and name only a known writer."""

import json
from random import Random
from typing import Any

import yaml

from tests.console.conftest import Site
from tests.support.seeds import seeds

KEY = "/differences"


def diff_of(site: Site, old: str, new: str) -> dict[str, Any]:
    site.etcd.put(KEY, old)
    found = site.root.call("conflict", key=KEY, value=new)
    site.etcd.delete(KEY)
    return found


def versions_of(site: Site, key: str, *values: str) -> list[dict[str, Any]]:
    for value in values:
        site.etcd.put(key, value)
    found = site.root.call("history", key=key)["versions"]
    site.etcd.delete(key)
    return list(reversed(found[: len(values)]))


def config_map(data: str, **managers: int) -> str:
    entries = [
        {"manager": name, "time": f"{year}-01-01T00:00:00Z"} for name, year in managers.items()
    ]
    metadata = {"name": "a", "managedFields": entries}
    return json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})


def test_diff_shows_every_scattered_change_of_a_long_value(site: Site) -> None:
    for seed in seeds(16):
        random = Random(seed)
        old = [str(number) for number in range(6000)] if seed % 4 else ["same"] * 6000
        new, words = list(old), [f"<{letter}>" for letter in "AÄЖ語😀"]
        for word in words:
            side = random.choice([old, new])
            side.insert(random.randrange(len(side)), word)
        separator = random.choice(",\n")
        found = diff_of(site, separator.join(old), separator.join(new))
        shown = "".join(line[1] for row in found["rows"] if row[0] for line in row[1:] if line)
        assert all(word in shown for word in words), seed
        assert not found["is_truncated"]


def test_unmarked_parts_of_a_line_are_equal(site: Site) -> None:
    for seed in seeds(30):
        random = Random(seed)
        texts = ["=" + "".join(random.choices("aaa😀", k=size)) for size in (60, 70)]
        found = diff_of(site, *texts)
        assert found["rows"] == [[True, [1, texts[0]], [1, texts[1]]]]
        old, new = (
            [char for at, char in enumerate(text) if not any(a <= at < b for a, b in spans)]
            for text, spans in zip(texts, found["marks"][0], strict=True)
        )
        assert old == new


def test_diff_says_that_it_has_cut_a_change(site: Site) -> None:
    assert diff_of(site, "a" * 5000, "b" * 5000)["is_truncated"]


def test_history_cuts_around_the_change_and_keeps_numbers_as_written(site: Site) -> None:
    long = "x" * 300
    for old, new, expected in (
        (f'{{"{long}": "{long}:v1"}}', f'{{"{long}": "{long}:v2"}}', ':v2"'),
        (f"a\n{long}1{long}", f"a\n{long}2{long}", "x2x"),
        ("[1]", "[true]", "1 → true"),
        ("[1e400]", "[1e401]", "1e400 → 1e401"),
        ("[0.1]", "[0.10000000000000000001]", "→ 0.10000000000000000001"),
    ):
        [change] = versions_of(site, KEY, old, new)[-1]["changes"]
        assert expected in change


def test_history_names_no_writer_of_an_earlier_version(site: Site) -> None:
    def writers(key: str, *values: str) -> list[str | None]:
        found = versions_of(site, key, *values)
        return [one["writer"] and one["writer"]["manager"] for one in found]

    first, second = config_map("1", helm=2025), config_map("2", kubectl=2026)
    assert writers("/rolled-back", first, second, first) == ["helm", "kubectl", None]
    assert writers("/rolled-back", second) == [None]  # undeleted
    assert writers("/shrunk", config_map("v" * 200_000, helm=2025), first) == [None, None]
    # As after a compaction, the oldest row has no version before it.
    assert writers("/beyond-the-list", *[first] * 51) == [None] * 50


def test_yaml_formats_keep_any_language_readable(site: Site) -> None:
    lines = ["für\xa0alle", "設定\u3000値", "क्\u200cष"]
    for text in ("a\x85b\u2028\n", "\n".join(lines)):
        site.etcd.put(key := "/registry/configmaps/a", config_map(text))
        shown = [
            site.root.call("value", key=key, format=one)["text"] for one in ("kubernetes", "yaml")
        ]
        assert [yaml.safe_load(one)["data"] for one in shown] == [text, text]
    assert all(f"  {line}\n" in one for line in lines for one in shown)
    site.etcd.delete(key)


def test_diff_of_json_shows_white_space_if_nothing_else_has_changed(site: Site) -> None:
    rows = diff_of(site, '{"a":1}', '{"a": 1}\n')["rows"]
    assert rows == [[True, [1, '{"a":1}'], [1, '{"a": 1}']], [True, None, [2, ""]]]
    assert diff_of(site, '{"a":1}', '{"a":1}')["rows"] == []


def test_history_shows_a_change_of_white_space(site: Site) -> None:
    versions = versions_of(site, KEY, "a", "a ", "a\r\n")
    assert [version["changes"] for version in versions[1:]] == [
        ['white space: "a" → "a "'],
        [r'white space: "a " → "a\r\n"'],
    ]


def test_no_format_changes_a_number_or_drops_a_name(site: Site) -> None:
    order = '{"apiVersion":"v1","kind":"order","metadata":{},'
    order += '"total":19.90,"id":1e3,"id":1234567890.1234567%s}'
    for key, best in ((KEY, "json"), ("/kubernetes.io/a.b/orders/one", "kubernetes")):
        values = order % "01", order % "55"
        site.etcd.put(key, values[0])
        formats = site.root.call("value", key=key)["formats"]
        assert formats[0] == best
        for form in formats[:-1]:
            text = site.root.call("value", key=key, format=form)["text"]
            assert all(number in text for number in ("19.90", "1e3", "0.123456701")), form
        rows = site.root.call("conflict", key=key, value=values[1])["rows"]
        assert ["123456755" in row[2][1] for row in rows if row[0]] == [True]
        changes = versions_of(site, key, values[0], values[0].replace("1e3", "1E3"))[-1]["changes"]
        assert changes == ["id: 1e3 → 1E3"]


def test_text_shows_control_characters(site: Site) -> None:
    site.etcd.put(KEY, "a\rb\u202ec\u200b\x1b\r\n")
    text = site.root.call("value", key=KEY, format="text")["text"]
    assert text == "a\\u000db\\u202ec\\u200b\\u001b\r\n"
    site.etcd.delete(KEY)


def test_no_format_lets_a_value_reorder_its_digits(site: Site) -> None:
    data = {"amount": "\u202e1200", "lines": "a\n\u20671\n", "\u200f": "\\"}
    document = {"kind": "Order", "metadata": {"uid": "1"}, "data": data}
    site.etcd.put(KEY, json.dumps(document, ensure_ascii=False))
    for form in ("kubernetes", "json", "yaml", "text"):
        text = site.root.call("value", key=KEY, format=form)["text"]
        assert text.isascii(), form
        assert yaml.safe_load(text) == document, form
    site.etcd.delete(KEY)
