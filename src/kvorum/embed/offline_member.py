"""A subprocess that starts a member on a restored backup, prints its KV hash and exits.

    python -m kvorum.embed.offline_member REVISION

The working directory is the data directory. The member listens only on Unix sockets there, so other
users cannot read the keys. The hash is computed in process, so no credentials are needed.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading

from kvorum.embed.member import Config, Member
from kvorum.errors import KvorumError
from kvorum.logs.logger import NO_LOG
from kvorum.proto.versions import EMULATED_MINORS


async def _print_hash(revision: int) -> None:
    config = Config(
        data_dir=".",
        listen_client_urls=("unix://clients:0",),
        listen_peer_urls=("unix://peers:0",),
        emulated_version=EMULATED_MINORS[-1],  # can read the data of every older version
        unsafe_no_fsync=True,
    )
    member = Member(config, NO_LOG)
    await member.start()
    crc, _, _ = member.server.state.store.hash_kv(revision)
    os.write(sys.stdout.fileno(), b"%d\n" % crc)
    os._exit(0)  # the directory is discarded


def _end_with_parent() -> None:
    os.read(sys.stdin.fileno(), 1)
    os._exit(1)


if __name__ == "__main__":
    threading.Thread(target=_end_with_parent, daemon=True).start()
    try:
        asyncio.run(_print_hash(int(sys.argv[1])))
    except (KvorumError, OSError) as error:
        sys.exit(str(error))
