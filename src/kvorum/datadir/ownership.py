"""Restores the ownership of files that root has written into a data directory."""

import os
from pathlib import Path
from typing import Final

WAL_SUFFIXES: Final = (".wal", ".tmp", ".broken")
"""Other files in a WAL directory do not belong to the member."""


def copy_owner(original: Path, replacement: Path) -> None:
    """If run as root, give `replacement` the owner and group of `original`."""
    owner = original.stat()
    if os.geteuid() == 0 and owner.st_uid != replacement.stat().st_uid:
        try:
            os.chown(replacement, owner.st_uid, owner.st_gid, follow_symlinks=False)
        except PermissionError as error:
            error.strerror = (
                f"{error.strerror}: root lacks CAP_CHOWN to give the copy to the owner of"
                f" {original.name}; run this command as user {owner.st_uid}"
            )
            raise


def chown_to_member(snap_dir: Path, wal_dir: Path, *others: Path) -> None:
    """If run as root, chown the files in these directories to the owner of `snap_dir`."""
    owner = snap_dir.stat()
    if os.geteuid() != 0 or owner.st_uid == 0:
        return
    # The WAL can be anywhere. Leave another user's directory, and `lost+found`, untouched.
    if wal_dir.stat().st_uid == owner.st_uid:
        for _, directories, files, fd in os.fwalk(wal_dir):
            directories.clear()
            for name in (one for one in files if one.endswith(WAL_SUFFIXES)):
                os.chown(name, owner.st_uid, owner.st_gid, dir_fd=fd, follow_symlinks=False)
    for top in (snap_dir, *others):
        for _, _, files, fd in os.fwalk(top):  # does not follow symlinks
            for name in (*files, "."):
                os.chown(name, owner.st_uid, owner.st_gid, dir_fd=fd, follow_symlinks=False)
