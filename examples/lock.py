"""Increment the key `counter` ROUNDS times under a distributed lock.

    python examples/lock.py ROUNDS [ENDPOINT...]

Run several at once: no increment is lost.

A paused holder can lose the lock when its lease expires. So each write is guarded by the hold, and
raises `LockLostError` instead of overwriting the next holder's.
"""

import os
import sys

from kvorum import Etcd

ENDPOINTS = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379")


def main(rounds: str, *endpoints: str) -> None:
    with Etcd(endpoints or ENDPOINTS) as etcd:
        lock = etcd.lock("locks/counter", ttl_s=10)
        for _ in range(int(rounds)):
            with lock.acquire() as hold:
                number = int(etcd.get("counter", "0"))
                etcd.put("counter", str(number + 1), guard=hold)
    print("done", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    main(*sys.argv[1:])
