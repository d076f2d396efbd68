"""The first process of a stand-in container: `python container.py SPEC`, in new namespaces.

It builds a read-only root of the mounts in SPEC, and becomes the container's command.
"""

import ctypes
import json
import os
import socket
import sys
from pathlib import Path

READ_ONLY, REMOUNT, BIND, RECURSIVE = 1, 32, 4096, 16384
libc = ctypes.CDLL(None, use_errno=True)


def mount(source, target, kind="", flags=0):
    if libc.mount(os.fsencode(source), os.fsencode(target), kind.encode(), flags, None):
        raise OSError(ctypes.get_errno(), f"mount {source} {target}")


def main(spec):
    root = Path(spec["root"])
    mount("tmpfs", root, "tmpfs")
    for source, target, is_read_only in spec["mounts"]:
        place = root / target.lstrip("/")
        place.mkdir(parents=True, exist_ok=True)
        mount(source, place, flags=BIND | RECURSIVE)
        mount("", place, flags=REMOUNT | BIND | (READ_ONLY if is_read_only else 0))
    (root / "proc").mkdir()
    mount("proc", root / "proc", "proc")
    mount("tmpfs", root / "dev/shm", "tmpfs")
    (root / "etc").mkdir(exist_ok=True)
    for name, text in spec["etc"].items():
        (root / "etc" / name).write_text(text)
    mount("", root, flags=REMOUNT | BIND | READ_ONLY)
    socket.sethostname(spec["hostname"])
    os.chroot(root)
    os.chdir("/")
    os.execve("/usr/bin/setpriv", ["setpriv", *spec["user"], *spec["command"]], spec["env"])


if __name__ == "__main__":
    os.umask(0o022)
    main(json.loads(Path(sys.argv[1]).read_text()))
