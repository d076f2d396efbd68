"""A program that stops processes, and becomes the member in their place. `exchanging` starts it.

It changes its user itself. `subprocess` would need a real fork for that, which is not safe beside
the threads of gRPC.
"""

from __future__ import annotations

import json
import os
import select
import signal
from contextlib import suppress
from typing import Final

ORDER: Final = "KVORUM_SUCCESSOR"
"""The variable that says what to do. Every user could read an argument."""


def _main() -> None:
    order = json.loads(os.environ[ORDER])
    os.chdir(order["folder"])
    if os.geteuid() == 0:
        os.setgroups(order["Groups"])
        os.setgid(order["Gid"][0])
        os.setuid(order["Uid"][0])
    for pidfd in order["pidfds"]:
        with suppress(ProcessLookupError):
            signal.pidfd_send_signal(pidfd, signal.SIGTERM)
        select.select([pidfd], [], [])
        os.close(pidfd)
    os.execvpe(order["words"][0], order["words"], order["variables"])


if __name__ == "__main__":
    _main()
