"""Pinned paths. tests/unit/embed/test_member_lost_files.py has them in a member."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from kvorum.files.pinned import FilesLostError, PinnedDirectory, name_files, pin, replace_own


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[PinnedDirectory]:
    with closing(PinnedDirectory(tmp_path / "snap")) as directory:
        directory.path.mkdir()
        with (directory.path / "db").open("w") as file:
            pin(directory.path / "db", file.fileno())
        yield directory


def test_pinned_paths_follow_a_moved_directory(directory: PinnedDirectory, tmp_path: Path) -> None:
    """Each version of `pathlib` has other internals, and none may use the name."""
    moved = directory.name.rename(tmp_path / "moved")
    path = (directory.path / "db").with_name("a.tmp")
    path.touch()
    path.write_text("own")
    path.rename(path.parent / "a.snap")
    (found,) = path.parent.glob("*.snap")
    assert str(found) == f"{tmp_path}/snap/a.snap"
    assert (found.exists(), found.stat().st_size, found.read_bytes()) == (True, 3, b"own")
    assert found.parent.is_dir()
    min(directory.path.iterdir()).unlink()
    assert os.listdir(moved) == ["db"]
    with pytest.raises(FilesLostError):
        directory.check()


def test_own_replacement_is_at_no_moment_a_loss(
    directory: PinnedDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    def replace(source: Path, target: Path) -> None:
        directory.check()
        os.rename(source, target)
        directory.check()

    def overtaken_stat(path: str) -> os.stat_result:
        monkeypatch.setattr(os, "stat", stat)
        replace_own(directory.path / "copy", directory.path / "db")
        for _ in range(8):  # one of them gets the number of the old anchor
            reused.callback(os.close, os.dup(directory.fd))
        return stat(path)

    (directory.path / "copy").touch()
    stat = os.stat
    monkeypatch.setattr(os, "replace", replace)
    monkeypatch.setattr(os, "stat", overtaken_stat)
    with ExitStack() as reused:
        directory.check()


def test_other_error_of_stat_is_no_loss(directory: PinnedDirectory, tmp_path: Path) -> None:
    directory.name.rename(tmp_path / "moved")
    directory.name.symlink_to(directory.name)
    directory.check()


def test_path_of_closed_directory_fails(directory: PinnedDirectory) -> None:
    directory.close()
    with pytest.raises(OSError, match="the member has stopped"):
        (directory.path / "db").unlink()


def test_error_names_the_directory(directory: PinnedDirectory) -> None:
    with pytest.raises(FileNotFoundError) as caught:
        (directory.path / "missing").stat()
    name_files(caught.value)
    assert str(caught.value).endswith(f"'{directory.name}/missing'")


def test_deleted_working_directory_is_no_loss_of_files_outside_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (release := tmp_path / "releases" / "1").mkdir(parents=True)
    monkeypatch.chdir(release)
    with closing(PinnedDirectory(Path("../../snap"))) as directory:
        directory.path.mkdir()
        with (directory.path / "db").open("w") as file:
            pin(directory.path / "db", file.fileno())
        release.rmdir()
        release.parent.rmdir()
        directory.check()
        (tmp_path / "snap").rename(tmp_path / "moved")
        with pytest.raises(FilesLostError, match=f"{tmp_path}/snap was"):
            directory.check()
