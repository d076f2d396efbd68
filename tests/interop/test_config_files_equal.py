"""Configuration files as people and templates write them: stock 3.6's verdict and values."""

import json
import uuid
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvorum.base.option import Kind, Section
from kvorum.config.file import NO_KEYS
from kvorum.config.flag import Flag
from kvorum.config.flags import FLAGS
from tests.interop.settings import Verdict, is_documented, of_kvorum, of_stock, own_urls
from tests.support.params import extended
from tests.support.seeds import seeds

OWN = {"etcd-version", "git-sha", "go-version", "max-cpu-set", "max-cpu-available"}
NUMBERS = {Kind.UINT, Kind.UINT64, Kind.UINT32, Kind.INT, Kind.INT64}
SETTINGS = [
    flag
    for flag in FLAGS.values()
    if flag.section is not Section.KVORUM
    and flag.kind is not Kind.URLS  # an empty one is port 2379 or 2380, which is not ours to use
]
ONE_OF_EACH_KIND = list({flag.kind: flag for flag in SETTINGS}.values())
ZERO_IS_DEFAULT = {"snapshot-count", "snapshot-catchup-entries", "max-concurrent-streams"}
"""Stock logs the 0 and replaces it later."""
TEXTS = (
    *("shop", "y", "N", "on", "No", "oN", "~", "null", "1e3", "1e", "1e400", "1.", ".5", "._5"),
    *("12:30", "1:2:3", "2024-01-02", "2024-1-2 3:4:5", "0x1F", "0xG", "0o17", "0b2", "089"),
    *("1_000", "_1", "+", "-x", "=", "<<", ".inf", "3.6.1", "a b", "a#b", "a:b", "é€😀", "9" * 30),
)
TAGS = ("!!str ", "!foo ", "! ", "!!int ", "!!float ", "!!bool ", "!!null ", "&anchor ")


def compare(ours: Verdict, stock: Verdict, name: str = "") -> str:
    """Assert that both agree; returns how."""
    if "panic:" in stock.log:
        return "stock panics"
    if ours.refusal and not stock.refusal:
        assert is_documented(name, ours.refusal), ours.refusal
        return "documented refusal"
    if "stock etcd would reject values" in ours.log:
        assert "cannot unmarshal" in stock.log, ours.log
        return "only we read it"
    if stock.refusal:
        assert ours.refusal, stock.refusal
        return "both refuse"
    names = (ours.fields.keys() & stock.fields.keys()) - OWN
    names -= {one for one in ZERO_IS_DEFAULT if stock.fields[one] == 0}
    if stock.fields["feature-gates"].endswith("=false"):  # we log the gates that are changed
        names.remove("feature-gates")
    assert len(names) > 45
    assert {one: ours.fields[one] for one in names} == {one: stock.fields[one] for one in names}
    return "same values"


def scalar(text: str, random: Random) -> str:
    tag = random.choice(TAGS) if random.random() < 0.1 else ""
    styles = [text] * 4 + [f"'{text}'", json.dumps(text, ensure_ascii=False), f">-\n  {text}"]
    return tag + random.choice(styles)


def number(value: int, random: Random) -> str:
    good = (f"{value}", f"+{value}", f"{value:_}", f"{value:#x}", f"0{value:o}", f"{value:#o}")
    floats = (f"{value:#b}", f"{value}.0", f"{value}e0", f"{value}0E-1", f"!!float {value}")
    bad = (f"'{value}'", f"{value}.5", f"{value}s", f"{value}:00", f"{value},0", "")
    return random.choice(bad if random.random() < 0.06 else good + floats)


def boolean(random: Random) -> str:
    word = random.choice(("y", "n", "yes", "no", "on", "off", "true", "false"))
    bad = (f"'{word}'", word.title().swapcase(), "1", "")
    return random.choice(bad if random.random() < 0.06 else (word, word.title(), word.upper()))


def random_file(random: Random) -> bytes:
    token = random.choice((*TEXTS, *(str(uuid.UUID(int=random.getrandbits(128))) for _ in TEXTS)))
    chosen = {
        "initial-cluster-token": scalar(token, random),
        "snapshot-count": number(random.randrange(1, 10**6), random),
        "quota-backend-bytes": number(random.randrange(10**8, 8 * 10**9), random),
        "heartbeat-interval": number(random.choice((50, 100, 125)), random),
        "max-wals": number(random.randrange(9), random),
        "corrupt-check-time": number(random.randrange(1, 99) * 10**10, random),
        "pre-vote": boolean(random),
        "initial-election-tick-advance": boolean(random),
        "auto-compaction-retention": scalar(random.choice(("1", "5m", "2h30m")), random),
        "host-whitelist": scalar("a,b", random),
        "log-outputs": random.choice(("[stderr]", "\n- stderr", "\n  - 'stderr'", "[]", "")),
        "client-transport-security": random.choice(("", "{}", "\n  auto-tls: n\n  cert-file:")),
        "unknown": scalar(random.choice(TEXTS[:-5]), random),
        "<<": random.choice(("{max-wals: 7}", "[{max-wals: 2}, {max-wals: 3, pre-vote: n}]")),
        "Max-Wals": "4",
        "max-snapshots": random.choice(("&n 3\nmax-learners: *n", "1\nmax-snapshots: 2")),
    }
    items = [*own_urls().items(), *random.sample(sorted(chosen.items()), random.randrange(1, 7))]
    random.shuffle(items)
    lines = []
    for key, value in items:
        gap = random.choice((" ", " ", " ", "\t", "  ", " \t"))
        end = "" if "\n" in value else random.choice(("", "", " ", "\t", " # é", "\t# a: b"))
        shown = random.choice((key, key, key, key, f'"{key}"', f"{key} ", key.title()))
        lines += [f"{shown}:{gap}{value}{end}", *random.choice(([], [], [""], ["# note"], ["  "]))]
    head = random.choice(("", "", "---\n", "%YAML 1.1\n---\n", "# top\n\n", "--- # top\n"))
    tail = random.choice(("", "\n", "\n", "\n---\n", "\n...\n", "\n---\nname: [other\n", "\n\t\n"))
    text = (head + "\n".join(lines) + tail).replace("\n", random.choice(("\n", "\n", "\r\n", "\r")))
    encoding = random.choice(("utf-8",) * 6 + ("utf-8-sig", "utf-16", "utf-16-be", "cp1252"))
    return ("\ufeff" * (encoding == "utf-16-be") + text).encode(encoding, errors="replace")


def test_generated_config_files_match_stock(tmp_path: Path) -> None:
    path, counts = tmp_path / "etcd.yml", Counter[str]()
    argv = [f"--config-file={path}"]
    for seed in seeds(60):
        path.write_bytes(random_file(Random(seed)))
        counts[compare(of_kvorum(argv), of_stock("3.6", argv))] += 1
    print(counts)
    assert counts["same values"] > counts["both refuse"] > 0


def zero_of(flag: Flag) -> tuple[str, Any]:
    """As a flag's text, and as a key's value."""
    if flag.kind in NUMBERS or flag.kind is Kind.FLAG_DURATION:
        return "0", 0
    if flag.kind is Kind.BOOL:
        return "false", False
    return "", [] if flag.kind in {Kind.STRINGS, Kind.ENDPOINTS} else ""


@pytest.mark.parametrize(
    "flag",
    [flag if flag in ONE_OF_EACH_KIND else extended(flag) for flag in SETTINGS],
    ids=lambda flag: flag.name,
)
def test_empty_or_zero_value_is_accepted_as_in_stock(flag: Flag, tmp_path: Path) -> None:
    text, value = zero_of(flag)
    urls, path = own_urls(), tmp_path / "etcd.yml"
    forms = [[*(f"--{name}={url}" for name, url in urls.items()), f"--{flag.name}={text}"]]
    if flag.name not in NO_KEYS:
        path.write_text(json.dumps(urls | {flag.name: value}))
        forms.append([f"--config-file={path}"])
    for argv in forms:
        stock = of_stock("3.6", argv)
        ours = of_kvorum(argv)
        if not stock.refusal:
            compare(ours, stock, flag.name)
