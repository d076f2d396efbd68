"""The console's HTTP API: who is answered, the limits, and guarded writes."""

import json
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.console.app import READS, REQUEST_BYTES_MAX, WRITES
from kvorum.console.values import indented
from kvorum.ops.keys.browse import WINDOW_KEYS, prefix_below
from kvorum.ops.keys.kubernetes_schema import MAGIC
from kvorum.ops.keys.names import parse_key
from tests.console.conftest import PASSWORD, SECRET, SECRET_KEY, Site, put_many
from tests.support.console.running import start_console
from tests.support.seeds import seeds
from tests.support.servers import start_server
from tests.support.stock import require_stock

MB = 1_000_000


def test_every_call_needs_the_token(site: Site) -> None:
    for name in READS | WRITES:
        for header in ("", "Bearer ", "Bearer é", f"Bearer {site.alice.token}"):
            reply = site.root.request(f"/api/{name}", b"{}", {"Authorization": header})
            assert reply.error == (401, "token")
        assert site.root.request(f"/api/{name}").status in {404, 405}


def test_cross_site_requests_are_rejected_even_with_the_token(site: Site) -> None:
    body = json.dumps({"key": "/cross-site"}).encode()
    for origin in ("http://other.example", "null", site.alice.origin):
        reply = site.root.request("/api/put", body, {"Origin": origin})
        assert reply.error == (403, "origin")
        assert "access-control-allow-origin" not in reply.headers
    assert site.etcd.get("/cross-site") is None
    assert site.root.request("/api/session", b"{}", {"Origin": site.root.origin}).status == 200


def test_dns_rebinding_is_rejected_by_the_host_header(site: Site) -> None:
    for host in ("other.example", "127.0.0.1.other.example:80", "localhost@other.example", "["):
        headers = {"Host": host, "Origin": f"http://{host}"}
        assert site.root.request("/", None, headers).error == (421, "host")
        assert site.root.request("/api/session", b"{}", headers).error == (421, "host")
    for host in ("localhost:9", "[::1]:9"):  # through a tunnel
        assert site.root.request("/", None, {"Host": host}).status == 200


def test_every_response_has_the_security_policy(site: Site) -> None:
    root = site.root
    for reply in (root.request("/"), root.request("/../app.py"), root.post("session")):
        assert "default-src 'none'" in reply.headers["content-security-policy"]
        assert "unsafe" not in reply.headers["content-security-policy"]
        assert b"import asyncio" not in reply.body


def test_read_only_console_rejects_writes_that_etcd_would_allow(site: Site) -> None:
    key = "/team/a/read-only"
    for name in WRITES:
        assert site.alice.post(name, key=key, revision=1).error == (403, "read-only")
    assert site.etcd.get(key) is None


def test_random_arguments_get_an_answer_or_a_clear_error(site: Site) -> None:
    names = "key prefix start text values revision before after until offset format depth by point"
    names += " filter paths value encoding language stale ignore_case lines coverage"
    values = [
        None,
        True,
        -1,
        0,
        1,
        2**63,
        1.5,
        "",
        '"',
        '"\\xff"',
        "\ud800",
        "²",
        "/a",
        [],
        [-1],
        {},
    ]
    calls = sorted(READS.keys() - {"tail", "follow", "doctor", "status", "busy"})
    for seed in seeds(150):
        random = Random(seed)
        arguments = {name: random.choice(values) for name in random.sample(names.split(), 3)}
        reply = site.root.post(random.choice(calls), **{"key": "/compacted", **arguments})
        assert reply.status in {200, 400, 404, 410}, (arguments, reply)
        assert reply.lines
    for body in (b"", b"[]", b"\xff", b"[" * 100_000):
        assert site.root.request("/api/value", body).error == (400, "invalid")
    too_long = {"Content-Length": str(REQUEST_BYTES_MAX + 1)}
    assert site.root.request("/api/put", b"", too_long).status == 413


def test_large_value_is_read_in_chunks_and_written_whole(site: Site) -> None:
    data = bytes(Random(1).choices(range(1, 9), k=1_500_000))  # six bytes each in JSON
    site.root.call("put", key="/large", value=data.hex(), encoding="hex")
    assert site.etcd.get("/large") == data
    text, offset = "", 0
    while offset is not None:
        chunk = site.root.call("value", key="/large", format="source", offset=offset)
        text, offset = text + chunk["text"], chunk["next"]
    assert text.encode() == data
    first = chunk["mod_revision"]
    second = site.root.call("put", key="/large", value="a\n" * 750_000, mod_revision=first)
    assert site.root.call("diff", key="/large", before=first, after=second["revision"])[
        "is_truncated"
    ]
    assert [one["size"] for one in site.root.call("history", key="/large")["versions"]] == [
        1_500_000
    ] * 2
    site.root.call("restore", key="/large", revision=first, mod_revision=second["revision"])
    assert site.etcd.get("/large") == data
    assert site.root.largest_bytes < MB
    site.etcd.delete("/large")


def test_search_takes_escaped_bytes_and_plain_quotes(site: Site) -> None:
    put_many(site, [b"/quoted/a\0b", b'/quoted/"c"', b"/quoted/c", b"/quoted/d\\e"])
    for text in (r'"\x00"', '"c"', '"c', "d\\e"):
        lines = site.root.post("search", prefix="/quoted/", text=text).lines
        assert sum(len(line["matches"]) for line in lines) == 1, text
    site.etcd.delete_prefix("/quoted/")


def test_listing_and_search_continue_after_their_limits(site: Site) -> None:
    keys = [b"/paged/%03d" % n + b"\xff" * 2000 * (n < 60) for n in range(260)]
    put_many(site, keys)
    for name, field in (("children", "children"), ("search", "matches")):
        rows, start, pages = [], "", 0
        while start is not None:
            lines = site.root.post(name, prefix="/paged/", start=start).lines
            rows += [row for line in lines for row in line[field]]
            start, pages = lines[-1]["next"], pages + 1
        assert (len(rows), len(set(map(str, rows))), pages > 1) == (260, 260, True)
    assert site.root.largest_bytes < MB
    site.etcd.delete_prefix("/paged/")


def test_tree_search_and_space_equal_the_model_as_keys_change(site: Site) -> None:
    """One cluster of keys is larger than a window, and alice may read only some of them."""
    prefix, before = b"/team/", set(site.etcd.get_prefix("/team/"))
    for seed in seeds(2):
        random = Random(seed)
        stems = [prefix + name + random.randbytes(3) for name in (b"a/", b"a/\xff/", b"", b"b/")]
        added = [
            stem + bytes(random.choices(b"\0/09az\xff", k=12))
            for stem in stems
            for _ in range(WINDOW_KEYS + 500 if stem == stems[1] else 20)
        ]
        put_many(site, sorted(set(added)))
        keys = before | set(added)
        for console, allowed in ((site.root, prefix), (site.alice, b"/team/a/")):
            seen = sorted(key for key in keys if key.startswith(allowed))
            for parent in (prefix, b"/team/a/"):
                under = [key for key in seen if key.startswith(parent)]
                paths = [
                    key if (up := prefix_below(parent, key)) == parent else up for key in under
                ]
                rows = console.call("children", prefix=parent.decode())["children"]
                assert [parse_key(row["path"]) for row in rows] == list(dict.fromkeys(paths))
            lines = console.post("search", prefix="/team/", text="09a").lines
            while (start := lines[-1]["next"]) is not None:
                lines += console.post("search", prefix="/team/", text="09a", start=start).lines
            found = [parse_key(key) for line in lines for key in line["matches"]]
            assert found == [key for key in seen if b"09a" in key]
            rows = console.call("usage", prefix="/team/", depth=1)["prefixes"]
            assert sum(row["keys"] for row in rows) == len(seen)
            rows = console.call("space", prefix="/team/")["prefixes"]
            assert sum(row["keys"] for row in rows) == len(seen)
        for stem in stems:
            site.etcd.delete_prefix(stem)


def test_tail_resumes_after_its_size_limit_without_losing_events(site: Site) -> None:
    with site.root.open("/api/tail", b'{"prefix": "/tail/"}') as response:
        response.readline()
        put_many(site, [b"/tail/%03d" % n + b"\xff" * 1000 for n in range(100)])
        body = response.read()
    lines = [json.loads(line) for line in body.splitlines()]
    assert len(body) < MB
    assert sum(len(line["events"]) + line["omitted"] for line in lines) == 100
    site.etcd.put("/tail/between", "requests")
    arguments = json.dumps({"prefix": "/tail/", "after": lines[-1]["resume"]}).encode()
    with site.root.open("/api/tail", arguments) as response:
        response.readline()
        assert [one["key"] for one in json.loads(response.readline())["events"]] == [
            "/tail/between"
        ]
    site.etcd.delete_prefix("/tail/")


def test_concurrent_edits_have_one_winner_and_keep_the_lease(site: Site) -> None:
    lease = site.etcd.call(lambda client: client.leases.grant(600)).ID
    put = site.etcd.call(lambda client: client.kv.put(b"/edited", b"", lease=lease))

    def edit(value: str) -> int:
        revision = put.header.revision
        return site.root.post("put", key="/edited", value=value, mod_revision=revision).status

    with ThreadPoolExecutor(4) as pool:
        statuses = dict(zip("abcd", pool.map(edit, "abcd"), strict=True))
    assert sorted(statuses.values()) == [200, 409, 409, 409]
    stored = site.root.call("value", key="/edited")
    assert (statuses[stored["text"]], stored["lease"]["id"]) == (200, f"{lease:x}")
    assert site.root.post("put", key="/edited", value="created again").error == (409, "refused")
    stale = {"revision": put.header.revision, "mod_revision": put.header.revision}
    assert site.root.post("restore", key="/edited", **stale).error == (409, "refused")
    # After a restore of the cluster, a page has the right revisions with other values.
    first, other = site.root.call("history", key="/edited")["versions"][-1]["digest"], "0" * 64
    seen = {"key": "/edited", "mod_revision": stored["mod_revision"], "digest": stored["digest"]}
    restore = {**seen, "revision": put.header.revision, "restored_digest": first}
    assert site.root.post("put", **seen | {"digest": other}).error == (409, "refused")
    for name in ("digest", "restored_digest"):
        assert site.root.post("restore", **restore | {name: other}).error == (409, "refused")
    site.root.call("restore", **restore)
    assert site.etcd.get("/edited") == b""


def test_read_of_several_keys_is_checked_against_the_shown_cluster(site: Site) -> None:
    site.etcd.put("/deep/er/key", "")  # an API server's prefix is sought at each of its levels
    cluster = site.root.call("delete-preview", key="/deep/er/key")["cluster"]
    assert site.root.call("delete-preview", key="/deep/er/key", cluster=cluster)["count"] == 1
    site.etcd.delete("/deep/er/key")


def test_delete_needs_a_current_preview_and_a_prefix(site: Site) -> None:
    site.etcd.put("/doomed/1", "")
    preview = site.root.call("delete-preview", prefix="/doomed/")
    site.etcd.put("/doomed/2", "")
    revision = preview["revision"]
    assert site.root.post("delete", prefix="/doomed/", revision=revision).error == (409, "refused")
    for everything in ({}, {"prefix": '""'}, {"key": '""'}):
        assert site.root.post("delete", revision=2**62, **everything).error == (400, "invalid")
    assert len(site.etcd.get_prefix("/doomed/")) == 2
    revision = site.root.call("delete-preview", prefix="/doomed/")["revision"]
    site.etcd.delete_prefix("/doomed/")
    gone = site.root.post("delete", prefix="/doomed/", revision=revision, must_exist=True)
    assert gone.error == (409, "refused")


@pytest.mark.extended
def test_prefix_is_not_deleted_where_etcd_would_ignore_the_guard() -> None:
    with (
        start_server(str(require_stock("3.2").etcd)) as server,
        start_console(f"--endpoints={server.target}", "--allow-writes") as console,
    ):
        revision = console.call("put", key="/a/b")["revision"]
        assert console.post("delete", prefix="/a/", revision=revision - 1).error == (409, "refused")
        console.call("value", key="/a/b")


def test_any_value_where_secrets_are_stored_is_hidden(site: Site) -> None:
    key = "/kubernetes.io/secrets/odd/one"
    for value in (b"\xd9\xd9\xf7open sesame", b'{"data": "open sesame"}', b"open sesame"):
        site.etcd.put(key, value)
        replies = [site.root.post("value", key=key, format=form) for form in ("", "source", "hex")]
        replies += [site.root.post(name, key=key) for name in ("history", "conflict")]
        replies.append(site.root.post("whole", key=key, format="source"))
        replies.append(site.root.post("table", prefix="/kubernetes.io/secrets/odd/"))
        replies.append(
            site.root.post("search", prefix=key, text="E", values=True, ignore_case=True)
        )
        assert not any(b"sesame" in reply.body or b"73 65" in reply.body for reply in replies)
        found = site.root.post("search", prefix=key, text="sesame", values=True).lines
        assert not any(one["matches"] for one in found)
        assert "sesame" in site.root.call("value", key=key, format="text", reveal=True)["text"]
    site.etcd.delete(key)


@given(
    st.recursive(
        st.none() | st.integers() | st.floats() | st.text(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    )
)
def test_json_is_indented_as_the_library_does_it(document: object) -> None:
    assert indented(json.dumps(document, separators=(" ,", ":"))) == json.dumps(document, indent=2)


def test_indenting_json_keeps_its_numbers_and_duplicate_names() -> None:
    assert indented('{"a":1.10,"a":1e999}') == '{\n  "a": 1.10,\n  "a": 1e999\n}'


def test_secret_is_in_no_response_until_revealed(site: Site) -> None:
    key, unreadable = "/hidden/json", "/hidden/unreadable"
    with site.root.open("/api/tail", b'{"prefix": "/hidden/"}') as response:
        response.readline()
        first = site.root.call("put", key=key, value="plain")["revision"]
        value = json.dumps({"data": SECRET["data"], **SECRET})
        second = site.root.call("put", key=key, value=value, mod_revision=first)["revision"]
        site.etcd.put(unreadable, MAGIC + b"\xffSecret" + PASSWORD.encode())
        seen = b""
        while unreadable.encode() not in seen:
            seen += response.readline()
    for name in (key, unreadable):
        for form in ("", "source", "text", "hex", "json", "yaml"):
            reply = site.root.post("value", key=name, format=form)
            assert reply.lines[0]["format"] == "kubernetes"
            seen += reply.body
        seen += site.root.post("history", key=name).body
        seen += site.root.post("whole", key=name, format="source").body
        seen += site.root.post("conflict", key=name, value="{}").body
    seen += site.root.post("table", prefix="/hidden/").body
    seen += site.root.post("search", prefix="/hidden/", text="d", values=True).body
    third = value.replace(PASSWORD, "b3RoZXI=")
    site.root.call("put", key=key, value=third, mod_revision=second)
    changed = site.root.call("history", key=key)["versions"][0]["changes"]
    assert changed == ["data.password: changed (hidden)"]
    seen += site.root.post("diff", key=key, before=first, after=second).body
    assert PASSWORD.encode() not in seen
    assert not any(
        one["matches"] for one in site.root.post("search", text=PASSWORD, values=True).lines
    )
    assert PASSWORD in site.root.call("value", key=SECRET_KEY, reveal=True)["text"]


def test_user_with_a_password_gets_the_permissions_of_etcd(site: Site) -> None:
    cert, key = site.certificates.client
    flags = [f"--cert={cert}", f"--key={key}", "--user=alice:password", "--allow-writes"]
    with start_console(*site.flags, *flags) as alice:
        assert [one["path"] for one in alice.call("children")["children"]] == ["/team/"]
        assert alice.post("children", prefix="/team/b/").error == (403, "denied")
        assert alice.post("put", key="/team/b/new").error == (403, "denied")
        revision = alice.call("put", key="/team/a/jobs/new/1")["revision"]
        alice.call("delete", prefix="/team/a/jobs/new/", revision=revision)
        if site.etcd.call(lambda client: client.maintenance.status()).version == "3.5.1":
            # There, only a watch on all keys tells where a deleted key's history ends.
            assert alice.post("history", key="/team/a/jobs/new/1").error == (403, "denied")
            return
        versions = alice.call("history", key="/team/a/jobs/new/1")["versions"]
        assert [one["version"] for one in versions] == [0, 1]
