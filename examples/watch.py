"""Print every change under PREFIX, across member failures.

    python examples/watch.py PREFIX [ENDPOINT...]

The client resumes the watch on another member, and delivers each event once and in order. The
program fails if events were compacted during a disconnect; `list_and_watch.py` handles that.
"""

import os
import sys

from kvorum import Etcd

ENDPOINTS = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379")


def main(prefix: str, *endpoints: str) -> None:
    with Etcd(endpoints or ENDPOINTS) as etcd:
        etcd.status()  # says why, if no member responds
        with etcd.watch_prefix(prefix) as events:
            print("watching", flush=True)
            for event in events:
                if event.deleted:
                    print("delete", event.key, flush=True)
                else:
                    print("put", event.key, event.value, flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    main(*sys.argv[1:])
