"""`kvorum keys export` and `import`, between clusters and beside their other clients."""

import asyncio
import json
import shlex
import signal
import subprocess
from random import Random

import pytest

from kvorum.client import Client
from kvorum.ops.keys.batches import Skip
from kvorum.ops.keys.export_file import FILE_BYTES_MAX
from kvorum.ops.keys.import_keys import import_keys
from kvorum.proto.auth_pb2 import Permission
from tests.support.cluster import start_member
from tests.support.ops_cli import DONE, FAILED, KVORUM, WRONG_USE, answer_of, kvorum
from tests.support.programs import start_program
from tests.support.seeds import seeds

EVERYTHING = b"\0", b"\0"
PIECES = [b"/", b"a", b"-", b" ", b"\0", b'"', b"\\", b"\r\n", b"\x1b", b"\xff", b"\xed\xa0\x80"]
PIECES += [text.encode() for text in "\xe4\x85\u2028\u202e\ufeff\U0001f600\U000e0001"]


@pytest.fixture(params=["kvorum", "stock3.6"])
async def client(request):
    with start_member(request.param, "--max-txn-ops=100") as member:
        async with Client([member.client_url]) as connected:
            yield connected


def at(client):
    return f"--endpoints={client.endpoints[0]}"


async def contents(client):
    return {kv.key: kv.value for kv in (await client.kv.get(*EVERYTHING)).kvs}


def file_with(path, pairs):
    path.write_text(json.dumps([{"key": key, "value": value} for key, value in pairs.items()]))
    return str(path)


async def test_round_trip_is_exact_and_a_second_import_writes_nothing(client):
    for seed in seeds(1):
        random = Random(seed)

        def draw(least, random=random):
            return b"".join(random.choices(PIECES, k=random.randint(least, 6)))

        pairs = {draw(1): draw(0) for _ in range(300)} | {b"large": random.randbytes(500_000)}
        await client.kv.delete(*EVERYTHING)
        for key, value in pairs.items():
            await client.kv.put(key, value)
        await client.kv.put(b"lock", b"", lease=(await client.leases.grant(600)).ID)
        exported = kvorum("keys", "export", "", at(client))
        assert exported.stderr.endswith("; left out 1 key with a lease\n"), exported.stderr
        lines = exported.stdout.splitlines()
        assert (len(lines), all(map(str.isprintable, lines))) == (len(pairs) + 2, True)

        revision = (await client.kv.delete(*EVERYTHING)).header.revision
        for flags, expected in ((["--dry-run"], {}), ([], pairs)):
            done = kvorum("keys", "import", "-", at(client), *flags, typed=exported.stdout)
            assert (done.returncode, await contents(client)) == (DONE, expected), done.stderr
            assert f"{len(pairs)} created" in done.stdout
        assert kvorum("keys", "export", "", at(client)).stdout == exported.stdout
        revision = (await client.kv.get(b"large")).header.revision
        again = kvorum("keys", "import", "-", at(client), typed=exported.stdout)
        assert (again.stdout, again.stderr) == ("0 created, 0 changed, 0 skipped\n", "")
        assert (await client.kv.get(b"large")).header.revision == revision


async def test_import_spares_leases_and_other_keys_and_its_undo_restores_all(client, tmp_path):
    await client.kv.put(b"/lock", b"held", lease=(await client.leases.grant(600)).ID)
    for key in (b"/k001", b"/other"):
        await client.kv.put(key, b"old")
    before, pairs = await contents(client), {f"/k{number:03}": "new" for number in range(250)}
    file = file_with(tmp_path / "file", pairs | {"/lock": "taken"})
    told = answer_of("keys", "import", file, at(client))
    assert (told["created"], told["changed"], len(told["skipped"])) == (249, 1, 1)
    assert await contents(client) == before | {key.encode(): b"new" for key in pairs}
    for command in told["undo"]:
        undo = asyncio.create_task(asyncio.to_thread(answer_of, *shlex.split(command)[1:]))
        while not undo.done():
            await client.kv.put(b"/k-busy", b"")
        await undo
    assert await contents(client) == before | {b"/k-busy": b""}


async def test_undo_restores_more_than_fits_into_one_transaction(client, tmp_path):
    pairs = {f"/{number}": "small" for number in range(5)}
    for key in pairs:
        await client.kv.put(key.encode(), bytes(300_000))
    before = await contents(client)
    told = answer_of("keys", "import", file_with(tmp_path / "file", pairs), at(client))
    for command in told["undo"]:
        answer_of(*shlex.split(command)[1:])
    assert await contents(client) == before


@pytest.mark.parametrize("client", ["kvorum"], indirect=True)
async def test_interrupted_import_prints_an_undo_for_all_that_it_wrote(client, tmp_path):
    # The output of its first batch overfills the pipe, so it cannot end before the signal.
    file = file_with(tmp_path / "file", {f"/{number:010000}": "" for number in range(200)})
    words = "keys", "import", file, at(client)
    with start_program(*KVORUM, *words, stderr=subprocess.PIPE, text=True) as process:
        process.stderr.readline()
        process.terminate()
        _, told, commands = process.stderr.read().partition("or to undo:\n")
        assert (process.wait(), bool(told)) == (-signal.SIGINT, True)
    assert 0 < len(await contents(client)) < 200
    for command in commands.splitlines():
        answer_of(*shlex.split(command)[1:])
    assert await contents(client) == {}


async def test_concurrent_writes_survive_an_import(client):
    pairs, skipped = {b"%03d" % number: b"file" for number in range(300)}, []
    await client.kv.put(b"298", b"old")
    async for batch in import_keys(client, pairs, dry_run=False):
        if batch.skip:
            skipped.append((batch.changes[0].key, batch.skip))
            continue
        if batch.changes[0].key == b"000":
            await client.kv.delete(b"298")
            await client.kv.put(b"299", b"other")
    assert skipped == [(b"298", Skip.CONFLICT), (b"299", Skip.CONFLICT)]
    del pairs[b"298"]
    assert await contents(client) == pairs | {b"299": b"other"}


@pytest.mark.parametrize("client", ["kvorum"], indirect=True)
async def test_bad_file_changes_nothing_and_a_denied_key_fails_the_import(client, tmp_path):
    file = tmp_path / "file"
    file.write_text('[{"key": "/a", "value": ""},\n{"key": "/b", "value": }]')
    with (tmp_path / "large").open("wb") as large:
        large.truncate(FILE_BYTES_MAX + 1)
    for name, text in (
        ("file", "line 2"),
        ("large", "larger than 256 MiB"),
        ("no", "no such file"),
    ):
        done = kvorum("keys", "import", str(tmp_path / name), at(client))
        assert (done.returncode, text in done.stderr) == (WRONG_USE, True), done.stderr
    assert await contents(client) == {}

    await client.auth.role_add("app")
    for key, kind in ((b"/a", Permission.READWRITE), (b"/z", Permission.READ)):
        await client.auth.role_grant_permission("app", kind, key)
    for name in ("root", "app"):
        await client.auth.user_add(name, "secret")
        await client.auth.user_grant_role(name, name)
    await client.auth.enable()
    pairs = dict.fromkeys(("/-unreadable", "/a", "/unreadable", "/z"), "")
    done = kvorum("keys", "import", file_with(file, pairs), at(client), "--user=app:secret")
    assert (done.returncode, done.stdout.startswith("1 created, 0 changed, 3 skipped")) == (
        FAILED,
        True,
    )
    assert "secret" not in done.stdout
