"""Stops a member whose files were deleted, moved or replaced.

It could go on with the files that it has open, but a restart would lose every write that it
acknowledges. Stock exits within 30 s of a deletion, when it fails to purge its files. An only
member stays up without Raft, so that its data can be saved.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from kvorum.files.pinned import FilesLostError
from kvorum.logs.logger import Logger
from kvorum.server.bootstrap import MemberDirectories

CHECK_INTERVAL_S: Final = 5.0


class FileMonitor:
    """Compares the member's paths with its open files, and passes a loss to `failed`."""

    def __init__(
        self, directories: MemberDirectories, failed: Callable[[BaseException], None], log: Logger
    ) -> None:
        self._directories = directories
        self._failed = failed
        self._log = log
        self._is_lost = False
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.ensure_future(self._run())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def check(self) -> bool:
        """Fail the member if its files are lost, and return whether they are."""
        if not self._is_lost and (error := await self._find_loss()) is not None:
            self._is_lost = True
            self._log.error("the member has lost its files", error=error)
            self._failed(error)
        return self._is_lost

    async def _run(self) -> None:
        while not self._is_lost:
            await asyncio.sleep(CHECK_INTERVAL_S)
            if await self._find_loss() is not None:
                # A path also leads nowhere between an `mv` and the `ln -s` that follows it.
                await asyncio.sleep(CHECK_INTERVAL_S)
                await self.check()

    async def _find_loss(self) -> FilesLostError | None:
        try:
            await asyncio.to_thread(self._directories.check)  # `stat` hangs on a stalled disk
        except FilesLostError as error:
            return error
        except RuntimeError:
            pass  # no thread can be started now, which says nothing about the files
        return None
