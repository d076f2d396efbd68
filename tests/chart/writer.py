"""A Pod's command: writes through the client Service, and logs the outcome of each write.

Like clientv3, the client repeats a write only if no member can have received it.
"""

import asyncio
import itertools
import os
import time

from kvorum.client import Client, TlsOptions
from kvorum.errors import WireError


async def main():
    tls = TlsOptions(ca_file="/tls/ca.crt", cert_file="/tls/tls.crt", key_file="/tls/tls.key")
    login = {}
    if password := os.environ["PASSWORD"]:
        tls, login = TlsOptions(ca_file="/tls/ca.crt"), {"user": "root", "password": password}
    async with Client("https://etcd:2379", tls=tls, **login) as client:
        for number in itertools.count():
            try:
                await client.kv.put(b"writer/%d" % number, b"", timeout_s=10)
                print("acknowledged", number, flush=True)
            except WireError as error:
                print("failed", number, time.strftime("%T"), error, flush=True)
            await asyncio.sleep(0.1)


if __name__ == "__main__":
    asyncio.run(main())
