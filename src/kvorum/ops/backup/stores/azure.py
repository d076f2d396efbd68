"""Requests to Azure Blob Storage, through the client that adlfs has configured.

adlfs's own methods ask for a container's properties, which no service SAS grants. They also upload
all blocks at once, without a deadline, and older releases cannot delete one blob.
"""

import asyncio
import os
import secrets
from collections.abc import Callable
from typing import Any, BinaryIO, Final

lazy from azure.core.exceptions import ResourceNotFoundError

from kvorum.ops.backup.stores.deadlines import last_step_s

BLOCK_BYTES: Final = 4 << 20
"""A blob may have 50,000 blocks, and so 200 GB."""
BLOCKS_IN_FLIGHT: Final = 4


async def list_level(service: Any, container: str, prefix: str) -> list[tuple[str, int | None]]:
    """Return the name and size in bytes of each blob or prefix directly under `prefix`."""
    async with service.get_container_client(container) as client:
        entries = client.walk_blobs(name_starts_with=prefix or None)
        return [(entry.name, entry.get("size")) async for entry in entries]  # a prefix has none


async def delete(service: Any, path: str) -> None:
    try:
        async with service.get_blob_client(*path.split("/", 1)) as blob:
            await blob.delete_blob()
    except ResourceNotFoundError:
        raise FileNotFoundError(path) from None


async def upload(
    service: Any, path: str, source: BinaryIO, deadline_s: Callable[[int], float]
) -> None:
    """Store a blob. `deadline_s` gives the time for a request of some size."""
    offsets = range(0, os.fstat(source.fileno()).st_size, BLOCK_BYTES)
    # All IDs of a blob must have one length, so this is that of the library's own uploader.
    ids = {offset: secrets.token_hex(22) for offset in offsets}
    pending = iter(offsets)

    async def send_blocks(blob: Any) -> None:
        for offset in pending:
            async with asyncio.timeout(deadline_s(BLOCK_BYTES)):
                await blob.stage_block(ids[offset], os.pread(source.fileno(), BLOCK_BYTES, offset))

    async with service.get_blob_client(*path.split("/", 1)) as blob:
        if len(offsets) <= 1:
            async with asyncio.timeout(deadline_s(offsets.stop)):
                await blob.upload_blob(source.read(), overwrite=True)
            return
        try:
            async with asyncio.TaskGroup() as senders:
                for _ in range(BLOCKS_IN_FLIGHT):
                    senders.create_task(send_blocks(blob))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        commit_s = last_step_s(offsets.stop)
        async with asyncio.timeout(commit_s):
            await blob.commit_block_list([*ids.values()], read_timeout=commit_s)
