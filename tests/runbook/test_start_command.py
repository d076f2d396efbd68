"""The start command that `kvorum member add` prints."""

import re

from kvorum.client import Client
from tests.support.background import background_runs, start_with_printed_flags
from tests.support.cluster import start_cluster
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
