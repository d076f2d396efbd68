"""Save a snapshot of a member into DIR, and keep only the newest ones.

    python examples/backup.py DIR [ENDPOINT]

Restore it with `kvorum restore --store=FILE`. `etcd-backup.sh` also encrypts.
"""

import asyncio
import hashlib
import os
import sys
from datetime import UTC, datetime
from pathlib import Path

from kvorum import AsyncEtcd

ENDPOINTS = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379")
KEEP = 24
SHA256_BYTES = 32


async def save(etcd: AsyncEtcd, path: Path) -> None:
    """Write the snapshot atomically: rename it once it is complete, verified and fsynced."""
    part = path.with_suffix(".part")
    digest, tail = hashlib.sha256(), b""
    try:
        with part.open("wb") as file:
            async for chunk in etcd.client.maintenance.snapshot():
                file.write(chunk.blob)
                data = tail + chunk.blob
                digest.update(data[:-SHA256_BYTES])
                tail = data[-SHA256_BYTES:]  # the stream ends with the database's SHA-256
            os.fsync(file.fileno())
        if digest.digest() != tail:
            raise SystemExit("the snapshot failed its SHA-256 check; try again")
        part.rename(path)
    finally:
        part.unlink(missing_ok=True)


def remove_old(directory: Path) -> None:
    for old in sorted(directory.glob("etcd-*.db"))[:-KEEP]:
        old.unlink()


async def main(directory: str, endpoints: str = ENDPOINTS) -> None:
    path = Path(directory) / f"etcd-{datetime.now(UTC):%Y%m%d-%H%M%S-%f}.db"
    async with AsyncEtcd(endpoints) as etcd:
        await save(etcd, path)
    print(path, flush=True)
    remove_old(Path(directory))


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
