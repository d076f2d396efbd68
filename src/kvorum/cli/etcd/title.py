"""The process title: `etcd FLAGS`, without Python's path in front, for `pgrep -f ^etcd`.

The package setproctitle does not fit: it joins the arguments with spaces and overwrites the
environment, and `kvorum upgrade run --local` reads both from /proc to restart a member.

Source: proc_pid_stat(5), proc_pid_cmdline(5).
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvorum.ops.upgrade.process_lookup import ORIGINAL_COMMAND_LINE
from kvorum.tls.memfd import create_memfd

_SELF: Final = Path("/proc/self")
_ARG_START: Final = 45
"""The index of field 48 of `stat` among the fields after the process name."""


def set_title(name: str, arguments: Sequence[str]) -> None:
    """Replace what precedes `arguments` in the command line by `name`, where Linux allows it."""
    with suppress(OSError, IndexError):  # no /proc, or an incomplete one
        original = (_SELF / "cmdline").read_bytes()
        tail = b"".join(os.fsencode(word) + b"\0" for word in arguments)
        title = os.fsencode(name) + b"\0" + tail
        if not original.endswith(tail) or len(title) > len(original):
            return
        start = int((_SELF / "stat").read_bytes().rpartition(b")")[2].split()[_ARG_START])
        with (_SELF / "mem").open("r+b", buffering=0) as memory:
            if os.pread(memory.fileno(), len(original), start) != original:
                return
            create_memfd(ORIGINAL_COMMAND_LINE, original)  # stays open, for `upgrade` to read
            os.pwrite(memory.fileno(), title.ljust(len(original), b"\0"), start)
        (_SELF / "comm").write_text(name)
