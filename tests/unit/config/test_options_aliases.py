"""Renamed options keep their old names as flags, variables, file keys and Python names."""

from __future__ import annotations

import pickle
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any
from unittest.mock import create_autospec

import pytest

from kvorum.cli.etcd.flags import load
from kvorum.client import ClientOptions, KeepAlive, Session, Watcher
from kvorum.config.config import Config
from kvorum.config.flags import FLAGS
from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG

CONFIG_FIELDS = [
    ("front_processes", "frontend_workers", 2),
    ("kvorum_nospace_cure", "kvorum_nospace_auto_recovery", True),
    ("leave_format", "format_on_stop", "etcd"),
]
FIELDS = [
    *((Config, *row) for row in CONFIG_FIELDS),
    (ClientOptions, "spread", "round_robin", False),
]


@pytest.mark.parametrize(("cls", "old", "new", "value"), FIELDS)
def test_alias_works_as_argument_attribute_and_in_replace(
    cls: Any, old: str, new: str, value: object
) -> None:
    default, changed = cls(), cls(**{new: value})
    assert cls(**{old: value}) == cls(**{old: value, new: value}) == changed != default
    assert getattr(changed, old) == value
    assert replace(default, **{old: value}) == replace(default, **{new: value}) == changed
    assert replace(changed, **{old: getattr(default, new)}) == default
    assert replace(changed) == cls(**asdict(changed)) == changed
    assert pickle.loads(pickle.dumps(changed)) == changed
    with pytest.raises(ConfigError, match=f"^{old} is an alias of {new}, and their values differ"):
        cls(**{old: value, new: getattr(default, new)})


def test_alias_conflict_in_replace_is_rejected() -> None:
    changes: dict[str, Any] = {"front_processes": 1, "frontend_workers": 2}
    with pytest.raises(ConfigError, match="their values differ"):
        replace(Config(), **changes)


@pytest.mark.parametrize(("old", "new", "value"), CONFIG_FIELDS)
def test_alias_works_as_flag_variable_and_file_key(
    old: str, new: str, value: object, tmp_path: Path
) -> None:
    alias, flag = FLAGS[old.replace("_", "-")], FLAGS[new.replace("_", "-")]
    text, path = str(value).lower(), tmp_path / "etcd.yml"
    path.write_text(f"{alias.name}: {text}\n")
    for argv, environ in (
        ([f"--{alias.name}={text}"], {}),
        ([], {alias.variable: text}),
        ([f"--config-file={path}"], {}),
        ([f"--{alias.name}={text}", f"--{flag.name}={text}"], {}),
    ):
        assert getattr(load(argv, environ, NO_LOG), new) == value
    path.write_text(f"{alias.name}: {text}\n{flag.name}: {flag.default}\n")
    for argv, environ in (
        ([f"--{alias.name}={text}", f"--{flag.name}={flag.default}"], {}),
        ([f"--{flag.name}={flag.default}"], {alias.variable: text}),
        ([f"--config-file={path}"], {}),
    ):
        with pytest.raises(ConfigError, match=f"^--{alias.name} is an alias of --{flag.name},"):
            load(argv, environ, NO_LOG)


@pytest.mark.parametrize("flag", ["format-on-stop", "leave-format"])
@pytest.mark.parametrize("key", ["format-on-stop", "leave-format", "name"])
def test_format_on_stop_applies_with_config_file_unless_set_there(
    flag: str, key: str, tmp_path: Path
) -> None:
    path = tmp_path / "etcd.yml"
    path.write_text(f"{key}: kvorum\n")
    config = load([f"--config-file={path}", f"--{flag}=etcd"], {}, NO_LOG)
    assert config.format_on_stop == ("etcd" if key == "name" else "kvorum")


def test_frontend_workers_accepts_minus_one() -> None:
    assert load(["--frontend-workers=-1"], {}, NO_LOG).frontend_workers == -1
    with pytest.raises(ConfigError, match="--frontend-workers must be at least -1"):
        load(["--front-processes=-2"], {}, NO_LOG)


@pytest.mark.parametrize("kind", [KeepAlive, Session])
async def test_wait_over_returns_the_result_of_wait_done(kind: type) -> None:
    instance = create_autospec(kind, instance=True)
    assert await kind.wait_over(instance) is instance.wait_done.return_value
    instance.wait_done.assert_awaited_once_with()


def test_client_properties_keep_their_old_names() -> None:
    assert KeepAlive.is_over is KeepAlive.is_done
    assert Watcher.over is Watcher.is_done
