"""Options declared on dataclass fields."""

from dataclasses import FrozenInstanceError, dataclass, fields
from typing import Any

import pytest

from kvorum.base.option import GATE, OPTION, Options, Section, flag_name, option, part
from kvorum.config.check import check_bounds
from kvorum.config.config import Config
from kvorum.config.flags import FLAGS, SUPPORTED, UNSUPPORTED
from kvorum.errors import ConfigError


@part
class Pauses(Options):
    pause_s: float = option(0.0, "Time between two looks.", Section.MEMBER, zero=2.0)
    retry_ms: int = option(5, "Time until the next try.", Section.MEMBER, raised_to=3)
    looks: int = option(1, "How often.", Section.MEMBER, flag="max-looks", least=1)


@dataclass(frozen=True, kw_only=True)
class Whole(Pauses, whole=True):
    pass


def test_placeholder_values_are_resolved() -> None:
    assert Whole() == Whole(pause_s=2.0, retry_ms=5, looks=1)
    assert Whole(pause_s=1.0, retry_ms=1) == Whole(pause_s=1.0, retry_ms=3)


def test_options_are_frozen() -> None:
    whole: Any = Whole()
    with pytest.raises(FrozenInstanceError):
        whole.looks = 1


def test_value_below_minimum_is_rejected_by_flag_name() -> None:
    check_bounds(Whole())
    with pytest.raises(ConfigError, match=r"^--max-looks must be at least 1$"):
        check_bounds(Whole(looks=0))


def test_flag_is_named_as_its_field_without_the_unit() -> None:
    names = [flag_name(one.name, one.metadata[OPTION]) for one in fields(Whole)]
    assert names == ["pause", "retry", "max-looks"]


def test_every_field_of_the_configuration_is_declared_as_an_option() -> None:
    assert all({OPTION, GATE} & set(one.metadata) for one in fields(Config))


def test_no_flag_is_declared_twice() -> None:
    names = [flag.name for flag in (*SUPPORTED, *UNSUPPORTED)]
    assert len(names) == len(set(names)) <= len(FLAGS)
