"""The temporary member of backups, restores and recoveries: a subprocess that opens no socket.

    python -m kvorum.embed.offline_member hash DATA_DIR REVISION
        Start on the directory, and print the KV hash. The directory is discarded.

    python -m kvorum.embed.offline_member force-new-cluster DATA_DIR WAL_DIR VERSION
        Remove the other members, apply the whole WAL, and stop.

It is called in process, so it needs no credentials. It exits when its stdin is closed, and so never
outlives its parent. After a failure, the last line on stderr is the reason.
"""

import asyncio
import os
import sys
import threading
from typing import Any, NoReturn

from kvorum.config.config import Config
from kvorum.embed.tuning import loading_state
from kvorum.errors import ConfigError, KvorumError
from kvorum.logs.logger import NO_LOG
from kvorum.proto.versions import EMULATED_MINORS
from kvorum.server.bootstrap import open_member
from kvorum.server.server import EtcdServer


def _open(**options: Any) -> EtcdServer:
    # The real member's quota is unknown, and a smaller one would raise NOSPACE.
    config = Config(quota_backend_bytes=-1, **options)

    def refuse_bootstrap() -> NoReturn:
        raise ConfigError(f"{config.wal_path} has no WAL")

    with loading_state():
        return EtcdServer(config, open_member(config, refuse_bootstrap, NO_LOG), NO_LOG)


async def _print_hash(data_dir: str, revision: str) -> None:
    # The newest version can read the data of every older one.
    server = _open(data_dir=data_dir, emulated_version=EMULATED_MINORS[-1], unsafe_no_fsync=True)
    await server.start()
    crc, _, _ = server.state.store.hash_kv(int(revision))
    os.write(sys.stdout.fileno(), b"%d\n" % crc)
    os._exit(0)


async def _force_new_cluster(data_dir: str, wal_dir: str, version: str) -> None:
    server = _open(
        data_dir=data_dir, wal_dir=wal_dir, emulated_version=version, force_new_cluster=True
    )
    # Only the WAL may change the data, or the result could not be compared with the original. A
    # stopping member leaves compactions to its next start, and only a leader expires leases.
    server.stopping.set()
    server.node.start(at_once=False)  # applies the committed entries, without a campaign
    if server.failed.done():
        server.failed.result()  # raises the failure
    server.state.caught_up()  # the startup checks that need a replayed WAL
    await server.stop()


def _end_with_parent() -> None:
    os.read(sys.stdin.fileno(), 1)  # returns when the parent closes the pipe
    os._exit(1)


if __name__ == "__main__":
    threading.Thread(target=_end_with_parent, daemon=True).start()
    task = {"hash": _print_hash, "force-new-cluster": _force_new_cluster}[sys.argv[1]]
    try:
        asyncio.run(task(*sys.argv[2:]))  # type: ignore[operator]
    except (KvorumError, OSError) as error:
        sys.exit(str(error))
