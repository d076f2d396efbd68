"""Time and peak memory of `kvorum keys export` and `import`, beside stock's `etcdctl get`.

    python -m bench.keys_export [KEYS ...]

The member is stock 3.6, and each value has 200 bytes of text.
"""

import json
import os
import sys
import tempfile
from pathlib import Path

from tests.support.ops_cli import KVORUM
from tests.support.servers import start_server
from tests.support.stock import require_stock_36

from bench.backup_size import measure

VALUE_BYTES = 200


def main() -> None:
    stock = require_stock_36()
    for count in map(int, sys.argv[1:] or ("20000", "200000")):
        with (
            tempfile.TemporaryDirectory() as name,
            start_server(str(stock.etcd), extra_flags=["--unsafe-no-fsync"]) as server,
        ):
            file, endpoints = Path(name, "keys.json"), f"--endpoints={server.target}"
            entries = [
                {
                    "key": f"/config/{os.urandom(8).hex()}",
                    "value": os.urandom(VALUE_BYTES // 2).hex(),
                }
                for _ in range(count)
            ]
            file.write_text(json.dumps(entries))
            print(f"{count} keys, {file.stat().st_size >> 20} MiB", flush=True)
            measure("keys import", *KVORUM, "keys", "import", file, endpoints)
            measure("keys import, unchanged", *KVORUM, "keys", "import", file, endpoints)
            measure("keys export", *KVORUM, "keys", "export", "/config/", endpoints)
            get = "get", "/config/", "--prefix", "--write-out=json", "--command-timeout=60s"
            measure("etcdctl get -w json", stock.etcdctl, endpoints, *get)


if __name__ == "__main__":
    main()
