"""The chart's Pods follow a change of root's password, on a real member."""

from contextlib import aclosing
from functools import partial

import pytest

from kvorum.client import Client
from kvorum.ops.operation.checks import Checks
from kvorum.ops.pod.password import FILE_VARIABLE, read_password
from kvorum.ops.pod.quorum import QuorumFinder
from kvorum.ops.pod.release import Release
from kvorum.ops.status.invocation import Invocation
from tests.support.backups import DEADLINE_S, backup_service, backups_of, newest_of
from tests.support.servers import start_server
from tests.support.waiting import async_wait_until


@pytest.fixture
async def root():
    """A client with the first password."""
    with start_server(extra_flags=["--bcrypt-cost=4"]) as server:
        async with Client([f"http://{server.target}"], user="root", password="first") as client:
            await client.auth.user_add("root", "first")
            await client.auth.user_grant_role("root", "root")
            await client.auth.enable()
            yield client


@pytest.fixture
def secret(tmp_path):
    (tmp_path / "password").write_text("first")
    return tmp_path / "password"


async def test_supervisor_finds_the_quorum_once_the_secret_has_the_new_password(root, secret):
    cluster_id = (await root.maintenance.status()).header.cluster_id
    release, misses = Release("etcd", "prod", "", root.endpoints[0]), {}
    invocation = Invocation(root, None, Checks(print), user="root")
    async with aclosing(
        QuorumFinder(release, invocation, partial(read_password, secret))
    ) as finder:
        assert await finder.find(cluster_id, [0], misses)
        await root.auth.user_change_password("root", "second")
        assert not await finder.find(cluster_id, [0], misses)
        assert misses[0].is_denied
        secret.write_text("second")
        assert await finder.find(cluster_id, [0], misses)


async def test_backup_service_continues_its_lineage_with_the_new_password(root, secret, tmp_path):
    store, log = str(tmp_path), tmp_path / "log"
    env = {"ETCDCTL_USER": "root", "ETCDCTL_PASSWORD": "first", FILE_VARIABLE: str(secret)}
    await root.kv.put(b"key", b"before")
    with backup_service(store, f"--endpoints={root.endpoints[0]}", log=log, env=env) as service:
        await async_wait_until(lambda: backups_of(store))
        await root.auth.user_change_password("root", "second")
        secret.write_text("second")
        await async_wait_until(lambda: "stored 000002" in log.read_text())
        async with Client(root.endpoints, user="root", password="second") as client:
            revision = (await client.kv.put(b"key", b"after")).header.revision
        service.terminate()
        assert service.wait(DEADLINE_S) == 0, log.read_text()
    assert newest_of(store) == revision
    assert len({backup.lineage for backup in backups_of(store)}) == 1
