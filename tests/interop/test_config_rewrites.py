"""Kvorum reads values as people write them, and names exactly those that stock rejects."""

import json
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from kvorum.base.option import Kind
from kvorum.config import file
from kvorum.config.flag import Flag
from kvorum.config.retired import flags_of
from kvorum.proto.versions import server_version
from tests.support.params import extended
from tests.support.stock import require_stock

URL = "http://127.0.0.1:1"
WRITTEN: Mapping[Kind, object] = {
    **dict.fromkeys((Kind.UINT, Kind.UINT64, Kind.UINT32, Kind.INT, Kind.INT64), "7"),
    **dict.fromkeys((Kind.URLS, Kind.OPTIONAL_URLS, Kind.ORIGINS), (URL,)),
    Kind.BOOL: "false",
    Kind.FLAG_DURATION: "5s",
    Kind.STRINGS: "stderr",
    Kind.ENDPOINTS: URL,
    Kind.HOSTS: ("a", "b"),
}
POISONED = "unexpected error setting up"


def nested(keys: Mapping[str, Any], *path: str) -> Iterator[tuple[tuple[str, ...], str]]:
    for key, value in keys.items():
        yield from [((*path, key), value)] if isinstance(value, str) else nested(value, *path, key)


def documents(flags: Mapping[str, Flag]) -> Iterator[tuple[tuple[str, ...], object]]:
    """Yield every key that has a second form, as a path, with a value of that form."""
    sockets = {key: f"socket-{key}" for key in ("reuse-port", "reuse-address")}
    keys = {
        **{name: name for name in flags},
        **file._OTHER_KEYS,
        **file._SECURITY,
        "discovery-config": file._DISCOVERY_FLAGS,
        "socket-options": sockets,
    }
    for path, name in nested(keys):
        if name in flags and flags[name].kind in WRITTEN:
            yield path, WRITTEN[flags[name].kind]
    yield ("auto-compaction-retention",), 1
    yield ("election-timeout",), "5s"


def write(path: Path, values: Mapping[tuple[str, ...], object]) -> None:
    document: dict[str, Any] = {}
    for keys, value in values.items():
        section = document
        for key in keys[:-1]:
            section = section.setdefault(key, {})
        section[keys[-1]] = value
    path.write_text(json.dumps(document))


def stock_decodes(version: str, path: Path, values: Mapping[tuple[str, ...], object]) -> bool:
    """An invalid value ends stock right after it has decoded the file, before it opens anything."""
    poisoned = next(
        key for key in [("listen-peer-urls",), ("advertise-client-urls",)] if key not in values
    )
    if version == "3.5" and all(keys[0].startswith("proxy-") for keys in values):
        poisoned = ("proxy",)  # the v2 proxy's keys are decoded in a second pass
    write(path, {**values, poisoned: "invalid"})
    command = [str(require_stock(version).etcd), f"--config-file={path}"]
    done = subprocess.run(
        command, cwd=path.parent, env={}, capture_output=True, text=True, timeout=30, check=False
    )
    assert (POISONED in done.stderr) != ("cannot unmarshal" in done.stderr), done.stderr
    return POISONED in done.stderr


@pytest.mark.parametrize("version", [extended("3.5"), "3.6", extended("3.7")])
def test_values_named_for_stock_are_those_that_it_rejects(version: str, tmp_path: Path) -> None:
    path, emulated = tmp_path / "etcd.yml", server_version(version)
    ignored, corrected = {}, {}
    for keys, value in documents(flags_of(emulated)):
        write(path, {keys: value})
        settings = file.read_config_file(str(path), emulated)
        if settings.rejected_by_stock(emulated):
            assert not stock_decodes(version, path, {keys: value}), keys
            corrected[keys] = settings.rewrites[0].wanted
        else:
            ignored[keys] = value
    del corrected["listen-peer-urls",]
    assert len(corrected) > 50
    assert stock_decodes(version, path, corrected)
    assert stock_decodes(version, path, ignored), [
        keys for keys, value in ignored.items() if not stock_decodes(version, path, {keys: value})
    ]
