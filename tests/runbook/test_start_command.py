"""The start command that `kvorum member add` prints."""

import json
import os
import re

from kvorum.client import Client
from tests.support.background import background_runs, start_with_printed_flags
from tests.support.cluster import start_cluster
from tests.support.ops_cli import kvorum
from tests.support.servers import free_port


async def test_new_member_accepts_the_clusters_jwts_and_other_flags_are_named(tmp_path):
    (key := tmp_path / "jwt.key").write_text("k" * 64)
    jwt = f"--auth-token=jwt,sign-method=HS256,priv-key={key}"

    def flags_of(index, kind):
        shared = [jwt, "--bcrypt-cost=4", "--host-whitelist=127.0.0.1"]
        return [] if index else [*shared, "--max-wals=7", "--force-new-cluster"]

    with (
        start_cluster(["stock3.6"], flags_of=flags_of) as cluster,
        background_runs(tmp_path) as begin,
    ):
        async with Client(cluster.endpoints) as client:
            await client.auth.user_add("root", "secret")
            await client.auth.user_grant_role("root", "root")
            await client.auth.enable()
        urls = (
            f"--peer-url=http://127.0.0.1:{free_port()}",
            f"--client-url=http://localhost:{free_port()}",
        )
        login = f"--endpoints={cluster.endpoints[0]}", "--user=root:secret"
        run = begin("member", "add", "m2", *urls, *login)
        printed = run.command_of("m2")
        assert (jwt in printed, "--max-wals=7" in printed) == (True, False)
        assert "--host-whitelist=127.0.0.1,localhost" in printed
        start_with_printed_flags(cluster, "stock3.6", printed)
        run.wait_done()
        assert f"Its machine needs {key}." in run.text
        assert re.search(r"not copied.* --max-wals", run.text)
        assert "force-new-cluster" not in run.text


async def test_new_member_audits_who_deletes_a_prefix(tmp_path):
    flags = [f"--audit-log={tmp_path}/m1.log"]
    with start_cluster(["kvorum"], flags=flags) as cluster, background_runs(tmp_path) as begin:
        client_url = f"http://127.0.0.1:{free_port()}"
        urls = f"--peer-url=http://127.0.0.1:{free_port()}", f"--client-url={client_url}"
        run = begin("member", "add", "m2", *urls, f"--endpoints={cluster.endpoints[0]}")
        start_with_printed_flags(cluster, "kvorum", run.command_of("m2"))
        run.wait_done()
        assert f"mkdir -p -- {tmp_path}\n" in run.text
        async with Client([client_url]) as client:
            await client.kv.put(b"/config/app", b"")
            await client.kv.delete(b"/config/", b"/config0")
        history = kvorum("keys", "history", "/config/app", f"--endpoints={client_url}").stdout
        assert re.search(r"(?m)^\D*3\b.*deleted", history), history
        cluster.stop(1)
    lines = (tmp_path / "m2.log").read_text().splitlines()
    [line] = [one for one in lines if '"revision":3,' in one and '"delete"' in one]
    assert json.loads(line)["keys"] == [{"delete": "/config/", "range_end": "/config0"}]


def test_unit_gets_no_audit_log_that_it_could_not_open(tmp_path):
    flags = [f"--audit-log={os.path.relpath(tmp_path / 'audit.log')}"]
    with start_cluster(["kvorum"], flags=flags) as cluster, background_runs(tmp_path) as begin:
        words = "member", "add", "m2", f"--peer-url=http://127.0.0.1:{free_port()}"
        run = begin(*words, "--start=systemd", f"--endpoints={cluster.endpoints[0]}")
        assert run.wait_for_output("waiting for it to start"), run.text
        assert re.search(r"not copied.* --audit-log", run.text)
        assert "audit.log" not in run.text
