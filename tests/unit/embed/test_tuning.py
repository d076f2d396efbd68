"""An embedded member leaves the interpreter as it found it."""

import gc
import socket
import sys
from pathlib import Path

import pytest

from kvorum.embed import Member
from kvorum.embed.tuning import GC_THRESHOLDS
from kvorum.errors import ConfigError
from tests.unit.embed.test_member import config_of


def settings() -> object:
    return gc.get_threshold(), gc.isenabled(), sys.getswitchinterval()


async def test_settings_are_restored_after_the_last_member(tmp_path: Path) -> None:
    before = settings()
    first, second = (Member(config_of(tmp_path / name, unsafe_no_fsync=True)) for name in "ab")
    async with first, second:
        await first.stop()
        assert gc.get_threshold()[:2] == GC_THRESHOLDS[:2]
        assert gc.get_freeze_count() > 0
    assert settings() == before
    assert gc.get_freeze_count() == 0


async def test_settings_are_restored_after_a_failed_start(tmp_path: Path) -> None:
    before = settings()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        url = f"http://127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(ConfigError):
            await Member(config_of(tmp_path, listen_client_urls=(url,))).start()
    assert settings() == before
