"""Each emulated version takes the flags in that version's `etcd --help`, or says why not."""

import json
import re
import subprocess
from collections import Counter
from functools import cache
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvorum.base.option import Kind
from kvorum.config.file import KEY_ONLY_IN_3_6, NO_KEYS
from kvorum.config.flag import Flag
from kvorum.config.retired import RETIRED, flags_of
from kvorum.errors import ConfigError
from kvorum.proto.flag_versions import REMOVED_FLAGS
from kvorum.proto.versions import EMULATED_MINORS, parse_version
from tests.interop.settings import is_documented, of_kvorum, of_stock, own_urls
from tests.support.params import extended, stock_versions
from tests.support.seeds import seeds
from tests.support.servers import free_port
from tests.support.stock import require_stock

each_version = pytest.mark.parametrize("version", stock_versions(*EMULATED_MINORS))
NO_SETTINGS = {"config-file", "version"}
BACKPORTED = {"max-concurrent-streams"}
"""In 3.4.23, and in later patches of 3.5 than the one that we run."""


def run_stock(version: str, *argv: str) -> subprocess.CompletedProcess[str]:
    words = [str(require_stock(version).etcd), *argv]
    return subprocess.run(words, capture_output=True, text=True, check=False, env={}, timeout=30)


@cache
def defaults_of(version: str) -> dict[str, str]:
    """The flags of `--help`, with the default that it shows."""
    done = run_stock(version, "--help")
    found = re.findall(r"(?m)^\s+--([a-z0-9-]+)(?: '(.*?)'| (\d+))?", done.stdout + done.stderr)
    defaults = {name: quoted or bare for name, quoted, bare in found if name not in NO_SETTINGS}
    assert len(defaults) > 50
    return defaults


def random_text(flag: Flag, random: Random) -> str:
    """A value that leads to no other host, should stock start with it."""
    url = f"http://127.0.0.1:{free_port()}"
    numbers = ["0", "1", "7", "20", "300", "0x10", "-1", str(random.randrange(10**6)), "9" * 20]
    usual = {
        Kind.BOOL: ["true", "false", "1", "F", "yes"],
        Kind.FLAG_DURATION: ["0", "1ms", "5s", "1h30m", "-1s", "5"],
        Kind.CHOICE: [*flag.choices, "not-yet", "x"],
        Kind.STRING: ["", "x", "1", "a=b,c=d", "zap", "capnslog", "array", "debug", "revision"],
        Kind.STRINGS: ["", "stderr", "stdout,stderr"],
        Kind.GATES: ["", "InitialCorruptCheck=true", "Nope=true"],
        Kind.ORIGINS: ["", "*", url, "https://example.test", f"*,{url}"],
        Kind.HOSTS: ["", "*", "a,b"],
        Kind.ENDPOINTS: [url],
        Kind.URLS: [url, f"{url}/", "x"],
        Kind.OPTIONAL_URLS: ["", url, "x"],
    }
    return random.choice(usual.get(flag.kind, numbers))


def as_key(flag: Flag, text: str, version: str) -> Any:
    """The value in a file; None: the text is not of the key's type."""
    if flag.name == "auto-compaction-retention" and version == "3.2":
        return int(text) if text.isdecimal() else None
    if flag.kind.go_type == "string" or (flag.name == "log-output" and version < "3.4"):
        return text
    try:
        value = flag.parse(text) if text else None
    except ConfigError:
        return None
    return value and round(value * 10**9) if flag.kind is Kind.FLAG_DURATION else value


def check(version: str, flag: Flag, text: str, form: str, folder: Path) -> str:
    """Give one value as flag, variable or key; returns what became of it."""
    settings: dict[str, Any] = own_urls()
    settings.pop(flag.name, None)
    argv, environ = [f"--{name}={value}" for name, value in settings.items()], {}
    if form == "flag":
        argv.append(f"--{flag.name}={text}")
    elif form == "variable":
        environ[flag.variable] = text
    elif flag.name in NO_KEYS or (flag.name == KEY_ONLY_IN_3_6 and version != "3.6"):
        return "no key"
    else:
        path = folder / "etcd.yml"
        path.write_text(json.dumps(settings | {flag.name: as_key(flag, text, version)}))
        argv = [f"--config-file={path}"]
    ours = of_kvorum([f"--emulated-version={version}", *argv], environ)
    assert "not defined" not in ours.refusal
    assert not re.search("unrecognized environment|unknown keys", ours.log)
    if not ours.refusal:
        return "accepted"
    if is_documented(flag.name, ours.refusal):
        return "documented refusal"
    if version == "3.2" and environ:  # it ignores a variable that it cannot parse
        argv, environ = [*argv, f"--{flag.name}={text}"], {}
    assert of_stock(version, argv, environ).refusal, (flag.name, text, form, ours.refusal)
    return "both refuse"


@each_version
@pytest.mark.parametrize("form", ["flag", "variable", "key"])
def test_stock_flag_defaults_are_accepted(version: str, form: str, tmp_path: Path) -> None:
    flags = flags_of(parse_version(version))
    refused = set()
    for name, shown in defaults_of(version).items():
        flag = flags[name]
        is_prose = not shown or "${" in shown or shown == "math.MaxUint32"
        outcome = check(version, flag, flag.default if is_prose else shown, form, tmp_path)
        if outcome == "documented refusal":
            refused.add(name)
    assert refused == ({"enable-v2"} if version == "3.3" else set())


@each_version
def test_random_values_are_accepted_or_refused_with_a_reason(version: str, tmp_path: Path) -> None:
    flags, counts = flags_of(parse_version(version)), Counter[str]()
    for seed in seeds(1):
        random = Random(seed)
        for name in defaults_of(version):
            form = random.choice(["flag", "variable", "key"])
            text = random_text(flags[name], random)
            counts[check(version, flags[name], text, form, tmp_path)] += 1
    print(version, counts)
    assert counts["accepted"] > counts["both refuse"] + counts["documented refusal"]


@pytest.mark.parametrize(  # each also needs the version before it
    "version", [one if one == "3.6" else extended(one) for one in EMULATED_MINORS]
)
def test_removed_flags_are_those_that_stock_lacks(version: str) -> None:
    emulated = parse_version(version)
    before = EMULATED_MINORS[EMULATED_MINORS.index(version) - 1]
    for name in REMOVED_FLAGS.get(emulated, ()):
        assert "not defined" in run_stock(version, f"--{name}=0", "--version").stderr, name
        flag = f"--{name}={defaults_of(before).get(name) or 0}"
        refusal = of_kvorum([f"--emulated-version={version}", flag]).refusal
        assert ("not defined" in refusal) == (name in RETIRED), name
    if version != EMULATED_MINORS[0]:
        for name in defaults_of(before).keys() - defaults_of(version).keys() - BACKPORTED:
            is_gone = "not defined" in run_stock(version, f"--{name}=0", "--version").stderr
            assert is_gone == (name in REMOVED_FLAGS.get(emulated, ())), name
