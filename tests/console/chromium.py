#!/usr/bin/env -S python3 -I -S
"""Run Chromium so that it does not notice changes of the machine's network addresses.

At each one it fails its pending requests with ERR_NETWORK_CHANGED, also over loopback, and other
tests add and remove TUN devices meanwhile. A seccomp filter denies it the netlink socket.
"""

import ctypes
import errno
import os
import socket
import struct
import sys

SOCKET_CALL = {"x86_64": 41, "aarch64": 198}[os.uname().machine]
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
FILTER = (
    (LOAD, 0, 0, 0),  # the number of the call
    (JUMP_IF_EQUAL, 0, 3, SOCKET_CALL),
    (LOAD, 0, 0, 16),  # its first argument
    (JUMP_IF_EQUAL, 0, 1, socket.AF_NETLINK),
    (RETURN, 0, 0, 0x0005_0000 | errno.EAFNOSUPPORT),  # SECCOMP_RET_ERRNO
    (RETURN, 0, 0, 0x7FFF_0000),  # SECCOMP_RET_ALLOW
)
PR_SET_NO_NEW_PRIVS, PR_SET_SECCOMP, SECCOMP_MODE_FILTER = 38, 22, 2

if __name__ == "__main__":
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *one) for one in FILTER))
    program = struct.pack("HP", len(FILTER), ctypes.addressof(code))
    libc = ctypes.CDLL(None)
    # Where seccomp is not available, Chromium runs without the filter.
    libc.prctl(*map(ctypes.c_ulong, (PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)))
    libc.prctl(*map(ctypes.c_ulong, (PR_SET_SECCOMP, SECCOMP_MODE_FILTER)), program)
    os.execvp("chromium", ["chromium", *sys.argv[1:]])
