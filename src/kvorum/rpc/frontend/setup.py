"""Startup configuration of a frontend worker."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvorum.rpc.options import RpcConfig
from kvorum.tls.info import TlsInfo

CORES_MIN: Final = 3
"""With fewer cores, a worker would take as much CPU from the member as it saves."""
COUNT_MAX: Final = 4
"""More do not help: the member has only one thread (docs/internals/performance.md)."""


def resolve_worker_count(wanted: int) -> int:
    """Resolve `--frontend-workers` to a number of workers for this machine."""
    cores = len(os.sched_getaffinity(0))
    if wanted >= 0:
        return wanted
    return 0 if cores < CORES_MIN else min(cores // 2, COUNT_MAX)


class Setup(NamedTuple):
    """Sent as a pickle, with the listening sockets, when the worker requests it.

    A worker that inherited the sockets would hold a killed member's ports until it finished
    importing.
    """

    config: RpcConfig
    ports: Sequence[bool | None]
    """Per listening socket: None without TLS, otherwise whether plaintext is also allowed."""
    tls: TlsInfo
    connections_max: float
    unary: frozenset[bytes]
    """Paths of the methods that can be sent as records; all others are relayed as streams."""
    tls_fallback: TlsInfo | None = None
    """Refers to inherited copies of the last TLS files that the member could load."""
