"""Files in memory, for secrets and other data that must not outlive the process. Linux only."""

import errno
import os
from functools import cache
lazy import ctypes
lazy from typing import Any, Final

_MFD_CLOEXEC: Final = 1
_SYSCALL_NUMBERS: Final = {"x86_64": 319, "aarch64": 279, "ppc64le": 360, "s390x": 350}
"""`memfd_create` in 64-bit processes, for glibc before 2.27. Source: Linux, syscall.tbl."""


def create_memfd(name: str, content: bytes) -> int:
    """Return the descriptor of a memfd that holds `content`. Child processes do not inherit it.

    Raises:
        OSError: The kernel lacks or forbids memfds.
    """
    descriptor: int = getattr(os, "memfd_create", _create_through_libc)(name)
    try:
        with open(descriptor, "wb", closefd=False) as file:
            file.write(content)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


@cache
def _load_libc() -> Any:
    """Load it once, because each `CDLL` is a reference cycle."""
    return ctypes.CDLL(None, use_errno=True)


def _create_through_libc(name: str) -> int:
    """Stand in for `os.memfd_create`, which builds for old C libraries lack (conda-forge, uv)."""
    try:
        libc = _load_libc()
    except ImportError:
        raise OSError(errno.ENOSYS, "this Python has neither memfd_create nor ctypes") from None
    arguments = name.encode(), _MFD_CLOEXEC
    number = _SYSCALL_NUMBERS.get(os.uname().machine)
    if hasattr(libc, "memfd_create"):
        descriptor: int = libc.memfd_create(*arguments)
    elif number is not None and ctypes.sizeof(ctypes.c_void_p) == 8:
        descriptor = libc.syscall(ctypes.c_long(number), *arguments)
    else:
        raise OSError(errno.ENOSYS, "the C library has no memfd_create")
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
