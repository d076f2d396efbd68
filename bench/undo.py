"""Time and peak memory of `kvorum keys undelete --store`, and of the list of deletions.

    python -m bench.undo [MIB ...]

A member of stock 3.6 has that much data, which compresses to a quarter, and the backup service
stores it encrypted. Half of it is Pods, which an undo skips, and half ConfigMaps, which it must
keep. A key and two namespaces are deleted, compacted, listed, and undeleted.

Then the smallest store gets a day of generated segments, with 18 writes a second to Pods. They are
searched and restored in the directory, and in an S3 bucket that answers each request after 30 ms.
"""

import asyncio
import json
import os
import re
import sys
import tempfile
import threading
from bisect import bisect_right
from contextlib import closing, suppress
from hashlib import sha256
from itertools import batched
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

from pyrage import x25519
from tests.support.backups import backup_service, backups_of, newest_of
from tests.support.calls import Calls
from tests.support.ops_cli import KVORUM
from tests.support.servers import free_port, start_server
from tests.support.stock import require_stock_36
from tests.support.waiting import wait_until

from bench.backup_size import measure
from kvorum.client import op_delete, op_put
from kvorum.datadir.incremental import KEY_KIND, encode, encode_time
from kvorum.mvcc.revision import row_key
from kvorum.ops.backup.catalog.codec import Packer
from kvorum.ops.backup.catalog.layout import PREDECESSOR_DIGITS, SHA_DIGITS, Segment, segment_name
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import StatusRequest, TxnRequest

NAMESPACES, PUTS_PER_TXN = {"shop": 1000, "large": 10_000}, 128
SEGMENT_MS, DAY_SEGMENTS, SEGMENT_WRITES = 5000, 17_280, 90
ROUND_TRIP_S, LISTED_KEYS = 0.03, 1000
KEYS = b"/config/app", b"/config/day"


def new_object(**metadata: str) -> bytes:
    data = os.urandom(400).hex() + "setting: value\n" * 55
    metadata["uid"] = os.urandom(16).hex()
    return json.dumps(
        {"apiVersion": "v1", "kind": "Thing", "metadata": metadata, "data": data}
    ).encode()


def other_key(resource: bytes = b"pods") -> bytes:
    return b"/registry/%s/team%s/%s" % (
        resource,
        os.urandom(1).hex().encode(),
        os.urandom(8).hex().encode(),
    )


def commit(calls: Calls, operations) -> None:
    for some in batched(operations, PUTS_PER_TXN, strict=False):
        calls.txn_call(TxnRequest(success=some))


def back_up_a_deletion(calls: Calls, size_mib: int, store: Path, *flags: str) -> None:
    namespaces = [b"/registry/namespaces/" + name.encode() for name in NAMESPACES]
    contents = [
        f"/registry/configmaps/{name}/{number}".encode()
        for name, count in NAMESPACES.items()
        for number in range(count)
    ]
    own = [*KEYS, *contents, *namespaces]
    commit(calls, (op_put(key, new_object()) for key in own))
    while calls.status_call(StatusRequest()).dbSizeInUse < size_mib << 20:
        commit(
            calls, (op_put(other_key(one), new_object()) for one in (b"pods", b"configmaps") * 640)
        )
    calls.compact(calls.revision())
    with backup_service(str(store), *flags, log=store.with_name("service.log")):
        wait_until(lambda: newest_of(str(store)), "no full backup", timeout_s=900, interval_s=1)
        for key in namespaces:
            calls.put(key, new_object(deletionTimestamp="now"))
        commit(calls, map(op_delete, own))
        calls.compact(calls.put(b"compact_rev_key").header.revision)
        calls.put(b"compact_rev_key")
        wait_until(lambda: newest_of(str(store)) == calls.revision(), "no segment")


def add_a_day(store: Path, packer: Packer) -> None:
    (backup,) = backups_of(str(store))
    last = backup.segments[-1]
    for _ in range(DAY_SEGMENTS):
        content, begin_ms = bytearray(), last.end_ms + 1
        for step in range(SEGMENT_WRITES):
            revision, time_ms = last.last + 1 + step, begin_ms + step * SEGMENT_MS // SEGMENT_WRITES
            kv = KeyValue(key=other_key(), value=new_object(), mod_revision=revision, version=1)
            content += encode_time(time_ms) + encode(
                KEY_KIND, row_key(revision), kv.SerializeToString()
            )
        packed = packer.pack_bytes(bytes(content))
        last = Segment(
            name="",
            first=last.last + 1,
            last=revision,
            begin_ms=begin_ms,
            end_ms=time_ms,
            sha256=sha256(packed).hexdigest()[:SHA_DIGITS],
            predecessor=last.sha256[:PREDECESSOR_DIGITS],
        )
        (store / backup.directory / segment_name(last, packer.suffix)).write_bytes(packed)


def serve_bucket(store: Path) -> None:
    """Serve a store as `s3://backups`, to the commands that this process starts."""
    names = sorted(str(path.relative_to(store)) for path in store.glob("*/*"))

    def answer(target: str, head: str) -> bytes:
        url = urlsplit(target)
        name, query = (
            unquote(url.path).removeprefix("/backups").lstrip("/"),
            dict(parse_qsl(url.query)),
        )
        if name:
            with (store / name).open("rb") as file:
                if span := re.search(r"(?i)range: bytes=(\d+)-(\d+)", head):
                    file.seek(int(span[1]))
                return file.read(int(span[2]) + 1 - int(span[1]) if span else -1)
        if query.get("prefix"):
            page = names[bisect_right(names, query.get("continuation-token", "")) :][:LISTED_KEYS]
            rows = "".join(f"<Contents><Key>{one}</Key></Contents>" for one in page)
            if page[-1] != names[-1]:
                rows += "<IsTruncated>true</IsTruncated>"
                rows += f"<NextContinuationToken>{page[-1]}</NextContinuationToken>"
        else:
            rows = (
                f"<CommonPrefixes><Prefix>{names[0].partition('/')[0]}/</Prefix></CommonPrefixes>"
            )
        return f"<ListBucketResult>{rows}</ListBucketResult>".encode()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            while head := (await reader.readuntil(b"\r\n\r\n")).decode():
                await asyncio.sleep(ROUND_TRIP_S)
                method, target, _ = head.split(" ", 2)
                body = answer(target, head)
                status = b'HTTP/1.1 200 OK\r\nETag: "1"\r\nContent-Length: %d\r\n\r\n' % len(body)
                writer.write(status + body * (method == "GET"))

    loop, port = asyncio.new_event_loop(), free_port()
    loop.run_until_complete(asyncio.start_server(handle, "127.0.0.1", port))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    os.environ.update(
        AWS_ENDPOINT_URL=f"http://127.0.0.1:{port}",
        AWS_ACCESS_KEY_ID="bench",
        AWS_SECRET_ACCESS_KEY="bench",
    )


def main() -> None:
    sizes, etcd = sorted(map(int, sys.argv[1:] or ("102", "1024"))), str(require_stock_36().etcd)
    for size_mib in sizes:
        with (
            tempfile.TemporaryDirectory() as name,
            start_server(
                etcd, extra_flags=["--unsafe-no-fsync", f"--quota-backend-bytes={1 << 35}"]
            ) as server,
            Calls(server.target) as calls,
        ):
            key, store, identity = (
                x25519.Identity.generate(),
                Path(name, "store"),
                Path(name, "key"),
            )
            store.mkdir()
            identity.write_text(str(key))
            at, recipient = f"--endpoints={server.target}", str(key.to_public())
            back_up_a_deletion(calls, size_mib, store, at, f"--age-recipient={recipient}")
            (backup,) = backups_of(str(store))
            print(f"{size_mib} MiB, packed into {backup.size_bytes >> 20} MiB", flush=True)
            undelete = *KVORUM, "keys", "undelete", at, f"--age-identity={identity}"
            measure("one key", *undelete, f"--store={store}", KEYS[0].decode())
            listing = (
                *KVORUM,
                "keys",
                "deletions",
                at,
                f"--age-identity={identity}",
                f"--store={store}",
            )
            measure("the deletions", *listing)
            for namespace, count in NAMESPACES.items():
                flags = f"--store={store}", f"--namespace={namespace}"
                measure(f"a namespace of {count}", *undelete, *flags)
            if size_mib == sizes[0]:
                add_a_day(store, Packer([recipient]))
                serve_bucket(store)
                # The cluster does not have the generated revisions, so the lineage must be named.
                search = *undelete, KEYS[1].decode(), f"--lineage={backup.lineage}", "--dry-run"
                measure("one key, a day ago", *search, f"--store={store}")
                measure("the same from S3", *search, "--store=s3://backups")
                lineage = f"--lineage={backup.lineage}"
                measure("the deletions of a day", *listing, lineage, "--since=48h")
                flags = f"--store={store}", lineage, "--namespace=shop", "--dry-run"
                measure("a namespace, a day ago", *undelete, *flags)
                restore = (
                    *KVORUM,
                    "restore",
                    f"--age-identity={identity}",
                    f"--backup={backup.directory}",
                )
                measure("a restore", *restore, f"--store={store}", f"--save-snapshot={name}/local")
                measure(
                    "the same from S3",
                    *restore,
                    "--store=s3://backups",
                    f"--save-snapshot={name}/s3",
                )


if __name__ == "__main__":
    main()
