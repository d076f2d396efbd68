"""Run an embedded member that counts its starts and serves etcd clients until Ctrl-C.

    python examples/embedded.py DATA_DIR

The data stays in DATA_DIR.
"""

import asyncio
import signal
import sys

from kvorum import AsyncEtcd
from kvorum.embed import Config, Member


async def main(data_dir: str) -> None:
    config = Config(
        data_dir=data_dir,
        listen_client_urls=("http://127.0.0.1:0",),  # any free port
        listen_peer_urls=("http://127.0.0.1:0",),
    )
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with Member(config) as member:
        async with AsyncEtcd(member.client_urls) as etcd:
            count = await etcd.update("starts", lambda old: str(int(old or 0) + 1))
            print("start", count, "at", *member.client_urls, flush=True)
        failed = asyncio.create_task(member.wait_failed())
        stopped = asyncio.create_task(stop.wait())
        await asyncio.wait({failed, stopped}, return_when=asyncio.FIRST_COMPLETED)
        if failed.done():
            await failed  # re-raises the failure, such as a disk error
        failed.cancel()


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
