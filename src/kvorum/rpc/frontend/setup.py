"""What a front is told when it starts."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvorum.rpc.options import RpcConfig
from kvorum.tls.info import TlsInfo

CORES_MIN: Final = 3
"""With fewer a front would take from the member what it spares it."""
COUNT_MAX: Final = 4
"""More have only one thread to serve (docs/internals/performance.md)."""


def fronts_count(wanted: int) -> int:
    """How many fronts `--front-processes` means on this machine."""
    cores = len(os.sched_getaffinity(0))
    if wanted >= 0:
        return wanted
    return 0 if cores < CORES_MIN else min(cores // 2, COUNT_MAX)


class Setup(NamedTuple):
    """It goes to the front as a pickle, with the listening sockets, when the front asks for it.

    A front that inherited them would keep a killed member's ports until it has imported its code.
    """

    config: RpcConfig
    ports: Sequence[bool | None]
    """For each listening socket. None: without TLS; else whether clients may come
    without it all the same."""
    tls: TlsInfo
    connections_max: float
    unary: frozenset[bytes]
    """Paths of the methods whose calls can go as records; of all others they go as streams."""
    tls_fallback: TlsInfo | None = None
    """Names inherited copies of the TLS files, as they were when the member could last use them."""
