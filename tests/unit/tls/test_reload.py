"""Values that are reloaded when their files change."""

import os
import ssl
from pathlib import Path

import pytest

from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG, Event, Level, Logger
from kvorum.tls import reload
from kvorum.tls.reload import Reloaded


class Watched:
    """Two files whose texts must be equal, as a certificate and a key belong together."""

    def __init__(self, directory: Path) -> None:
        self.paths = [directory / "one", directory / "two"]
        self.write("a", "a")
        self.told: list[Event] = []
        self.made = 0
        log = Logger(self.told.append, Level.INFO)
        self.value = Reloaded(list(map(str, self.paths)), self.make, log)

    def write(self, *texts: str) -> None:
        for path, text in zip(self.paths, texts, strict=True):
            path.write_text(text)

    def make(self) -> str:
        self.made += 1
        one, two = (path.read_text() for path in self.paths)
        if one != two:
            raise ConfigError(f"{self.paths[1]}: not the same")
        return one


@pytest.fixture
def watched(tmp_path: Path) -> Watched:
    return Watched(tmp_path)


def test_change_is_seen_on_next_access(watched: Watched) -> None:
    assert [watched.value.now() for _ in range(3)] == ["a", "a", "a"]
    assert watched.made == 1
    for text in "bcdefgh":  # quicker than the clock of the files, and of one size
        watched.write(text, text)
        assert watched.value.now() == text


def test_replaced_file_is_reloaded(watched: Watched, tmp_path: Path) -> None:
    for path in watched.paths:
        new = tmp_path / "new"
        new.write_text("b")
        os.utime(new, ns=(0, 0))
        new.replace(path)
    assert watched.value.now() == "b"


def test_invalid_file_keeps_old_value(watched: Watched) -> None:
    watched.write("b", "a")
    assert [watched.value.now() for _ in range(3)] == ["a", "a", "a"]
    assert watched.made == 2
    (event,) = watched.told
    assert event.level == Level.WARN
    assert "not the same" in str(event.fields["error"])
    watched.write("b", "b")
    assert watched.value.now() == "b"
    watched.paths[0].unlink()
    assert watched.value.now() == "b"
    assert "no such file" in str(watched.told[-1].fields["error"])


def test_unchanged_files_are_not_reread(watched: Watched, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reload, "SETTLED_MS", -1)
    assert watched.value.now() == "a"
    monkeypatch.setattr(reload, "read_file", None)
    assert watched.value.now() == "a"


@pytest.mark.parametrize("error", [KeyError(61), ssl.SSLError(102, "bad end line"), ValueError()])
def test_any_load_exception_keeps_old_value(error: Exception, tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("good")

    def make() -> str:
        if path.read_text() != "good":
            raise error
        return "made"

    value = Reloaded([str(path)], make, NO_LOG)
    path.write_text("damaged")
    assert value.now() == "made"
    with pytest.raises(ConfigError, match=f"{path}: it cannot be used"):
        Reloaded([str(path)], make, NO_LOG)


def test_value_without_files_is_constant() -> None:
    value = Reloaded(["", ""], object, NO_LOG)
    assert value.now() is value.now()
