"""A whole service: it starts before etcd does, registers, leads, drains, and stops on SIGTERM.

    python examples/service.py NAME [ENDPOINT...]

Start it several times with different names, and stop or kill the members and the services.
"""

import os
import signal
import sys
import time

from kvorum import Etcd, Hold

ENDPOINTS = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379")


def main(name: str, *endpoints: str) -> None:
    def lead(hold: Hold) -> None:
        print(name, "leads", flush=True)
        while not hold.wait_lost(timeout_s=float(settings.get("settings/interval", "1"))):
            etcd.put("last-run", f"{name} at {time.ctime()}", guard=hold, timeout_s=2)
        # The guard still passes after a stop.
        etcd.put("last-run", f"{name} has handed over", guard=hold, timeout_s=2)

    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # ends the wait for etcd
    print(name, "starts", flush=True)
    with (
        Etcd(endpoints or ENDPOINTS, namespace="shop/") as etcd,
        etcd.cache("settings/", timeout_s=None) as settings,
        etcd.register(f"servers/{name}", "serving", timeout_s=None) as registration,
    ):
        election = etcd.election("scheduler", name, ttl_s=10)
        signal.signal(signal.SIGTERM, lambda *_: election.stop())
        election.run(lead)
        registration.update("draining")
        print(name, "drains", flush=True)  # a server would now finish its open requests


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    main(*sys.argv[1:])
