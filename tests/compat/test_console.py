"""A script gets from today's console what it got from that of the last release."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvorum import Etcd
from tests.support.console.running import Console, start_console
from tests.support.ops_cli import kvorum
from tests.support.releases import Release
from tests.support.servers import start_server

pytestmark = pytest.mark.extended

LIST_ROUTES = "from kvorum.console.app import READS, WRITES; print(*READS, *WRITES)"
POD = "/registry/pods/shop/web"
KEYS = {
    POD: json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}}),
    "/registry/secrets/shop/db": json.dumps(
        {"apiVersion": "v1", "kind": "Secret", "metadata": {}, "data": {"a": "Yg=="}}
    ),
    "/a/b/c/d": "a  needle\n" * 20,
    "/a/b/e": '{"replicas": 3}',
    "/a/lines": "line\n" * 30_000,
    "/a/\0": b"\xff\0",
    "flat": "",
}
VARYING = {"committed", "applied", "size", "in_use", "time_s", "size_bytes", "verdict"}
MEASURED = {"status", "doctor", "space"}
"""These fields of these routes depend on the time, so only their types are compared."""
SAMPLED = {"busy.rows", "busy.seconds"}
"""The same for these fields, which depend on the requests during a sample."""
STREAMS = {"search", "usage", "space", "table", "counts", "whole"}
"""Progress comes before their result. The others answer with one JSON document."""
REMOVED = {"identity"}
REMOVED_FIELDS = {"space.is_outdated"}
"""Each has an upgrade step in the changelog."""

Request = tuple[str, dict[str, Any]]


def requests(revision: int) -> Iterator[Request]:
    """Yield requests that change no key. `/a/b/e` was replaced in `revision`."""
    for name in ("session", "status", "doctor", "leases", "backups", "restore-command", "busy"):
        yield name, {}
    yield "doctor", {"compare_data": True}
    yield "leases", {"offset": 1}
    for point in (str(revision), "99999", "yesterday"):
        yield "restore-command", {"point": point}
    for place in ({}, {"prefix": "/a/"}, {"prefix": "/a/", "start": "/a/b/e"}):
        yield "children", place
        yield "search", {**place, "text": "e"}
        yield "search", {**place, "text": "needle", "values": True, "fast": True}
        for depth in range(4):
            yield "usage", {**place, "depth": depth, "history": depth == 2}
    yield "usage", {"depth": 2, "by": "kubernetes"}
    for key in (*KEYS, "/leased", "/missing", ""):
        for name in ("parents", "value", "history", "delete-preview"):
            yield name, {"key": key}
        yield "value", {"key": key, "format": "source", "reveal": True}
    yield "value", {"key": "/a/b/e", "revision": revision - 1, "format": "yaml", "offset": 2}
    yield "history", {"key": "/a/b/e", "until": revision - 1}
    yield "diff", {"key": "/a/b/e", "before": revision - 1, "after": revision}
    yield "delete-preview", {"prefix": "/a/"}
    yield "delete", {"prefix": "/missing/", "revision": revision}
    yield "delete", {"prefix": "/a/", "revision": 1}
    yield "put", {"key": "/a/b/e", "value": "conflicts"}
    yield "put", {"key": "/new", "value": "x", "encoding": "hex"}
    yield "restore", {"key": "/a/b/e", "revision": revision - 1, "mod_revision": 1}
    for name in ("table", "space"):
        yield from ((name, {"prefix": prefix}) for prefix in ("", "/a/"))
    yield "table", {"prefix": "/a/", "filter": "LINE"}
    yield "counts", {"prefix": "/a/", "paths": "b/"}
    yield "jump", {"prefix": "/a/", "text": "/a/b/e"}
    yield "whole", {"key": POD}
    yield "highlight", {"language": "json", "text": KEYS[POD]}
    for name in ("check", "indent", "conflict"):
        yield name, {"key": POD, "value": '{"kind": "Pod"}'}
    yield "undo", {"prefix": "/a/", "revision": revision}
    yield "quorum", {}
    yield "witness", {}
    yield "access", {"key": POD}


def differences(old: Any, new: Any, path: str) -> Iterator[str]:
    """Yield what `new` lacks or has changed. It may have more fields."""
    route, name = path.partition(".")[0], path.rpartition(".")[2]
    if path in SAMPLED and type(old) is type(new):
        return
    if isinstance(old, dict) and isinstance(new, dict):
        for field, value in old.items():
            if f"{path}.{field}" in REMOVED_FIELDS:
                continue
            if field not in new:
                yield f"{path}.{field} is missing"
            elif field != "message":  # of an error: scripts have its kind
                yield from differences(value, new[field], f"{path}.{field}")
    elif name == "findings":  # measurements decide their texts, and so their order
        known = {(one["check"], one["target"], *one) for one in new}
        lost = [one for one in old if (one["check"], one["target"], *one) not in known]
        yield from (f"{path} lacks {one}" for one in lost)
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for pair in zip(old, new, strict=True):
            yield from differences(*pair, path)
    else:
        varies = name in {"ttl", "age_s"} or (route in MEASURED and name in VARYING)
        if type(old) is not type(new) or (old != new and not varies):
            yield f"{path}: {old!r:.200} has become {new!r:.200}"


def answer(console: Console, name: str, arguments: dict[str, Any]) -> dict[str, Any]:
    reply = console.post(name, **arguments)
    assert name in STREAMS or len(reply.lines) == 1, name
    return {"status": reply.status, **reply.lines[-1]}


def write(console: Console) -> list[dict[str, Any]]:
    """Create, edit, restore and delete a key. Revisions are returned relative to the first."""
    first = console.call("put", key="/written", value="a  b\n")["revision"]
    edit = {"key": "/written", "value": "00", "encoding": "hex", "mod_revision": first}
    results = [
        console.call("put", **edit),
        console.call("restore", key="/written", revision=first, mod_revision=first + 1),
        console.call("delete", key="/written", revision=first + 2),
    ]
    return [one | {"revision": one["revision"] - first} for one in results]


def first_events(console: Console, after: int) -> list[dict[str, Any]]:
    with console.open(
        "/api/tail", json.dumps({"prefix": "/a/", "after": [after]}).encode()
    ) as tail:
        return [json.loads(tail.readline()) for _ in range(2)]


def followed(console: Console) -> dict[str, Any]:
    with console.open("/api/follow", json.dumps({"key": POD}).encode()) as follow:
        return json.loads(follow.readline())


def test_every_route_answers_as_it_did(last_release: Release, tmp_path: Path) -> None:
    routes = {*last_release.python("-c", LIST_ROUTES).split()}
    (tmp_path / "store").mkdir()
    with start_server() as server, Etcd([server.target], encoding=None, timeout_s=60) as etcd:
        for key, value in KEYS.items():
            etcd.put(key, value)
        lease = etcd.call(lambda client: client.leases.grant(600)).ID
        etcd.call(lambda client: client.kv.put(b"/leased", b"", lease=lease))
        revision = etcd.call(lambda client: client.kv.put(b"/a/b/e", b"{}\n")).header.revision
        flags = [f"--endpoints={server.target}", f"--store={tmp_path / 'store'}"]
        flags.append("--command-timeout=60s")
        assert kvorum("backup", "--once", *flags).returncode == 0
        with (
            start_console(*flags, "--allow-writes", env=last_release.variables) as old,
            start_console(*flags, "--allow-writes") as new,
        ):
            found = [
                f"{text}, for {arguments}"
                for name, arguments in requests(revision)
                for text in differences(*(answer(one, name, arguments) for one in (old, new)), name)
            ]
            found += differences(*(first_events(one, 1) for one in (old, new)), "tail")
            found += differences(*map(followed, (old, new)), "follow")
            found += differences(*map(write, (old, new)), "writes")
    assert not found, "\n".join(found)
    assert routes <= {name for name, _ in requests(revision)} | {"tail", "follow"} | REMOVED
