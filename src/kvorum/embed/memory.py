"""`--memory-mlock`: keeps the member's memory from being swapped out.

etcd locks only the database. Kvorum locks the whole process, because a swapped-out index page
delays a response too. Pages are locked on first use, so the database's reserved address space costs
no RAM.

Source: mlockall(2); etcd server/storage/backend locks the pages of bbolt.
"""

import ctypes
import os
from typing import Final

from kvorum.errors import ConfigError

# From <sys/mman.h> of Linux.
MCL_CURRENT: Final = 1
MCL_FUTURE: Final = 2
MCL_ONFAULT: Final = 4


def lock_memory() -> None:
    """Lock the current and future memory of this process. Raises ConfigError."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mlockall(MCL_CURRENT | MCL_FUTURE | MCL_ONFAULT) != 0:
        reason = os.strerror(ctypes.get_errno()).lower()
        raise ConfigError(
            f"--memory-mlock: cannot lock memory: {reason}; allow it (ulimit -l unlimited, "
            "LimitMEMLOCK=infinity, CAP_IPC_LOCK) or remove the flag"
        )


def unlock_memory() -> None:
    ctypes.CDLL(None).munlockall()
