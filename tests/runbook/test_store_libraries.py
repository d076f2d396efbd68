"""Each object store's library does what backups need. `make lowest` runs this on the oldest."""

import random

import fsspec.config
import pytest

from kvorum.ops.backup.stores import remote
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.store import open_store, put_bytes
from tests.runbook.object_server import object_server
from tests.support.packages import needs

pytestmark = [
    pytest.mark.soak,
    pytest.mark.filterwarnings(
        "ignore::FutureWarning", "ignore::DeprecationWarning", "ignore:Sending a large body"
    ),
]
LIBRARIES = {"az": "adlfs", "gs": "gcsfs", "s3": "s3fs"}


@pytest.fixture(params=[pytest.param(one, marks=needs(name)) for one, name in LIBRARIES.items()])
def server(request, monkeypatch):
    with object_server(request.param) as server:
        # With explicit credentials, no library asks a metadata server for any.
        monkeypatch.setitem(fsspec.config.conf, "gs", {"token": "anon", "endpoint_url": server.url})
        keys = {"key": "dummy", "secret": "dummy", "client_kwargs": {"region_name": "us-east-1"}}
        monkeypatch.setitem(fsspec.config.conf, "s3", {"endpoint_url": server.url, **keys})
        connection = f"BlobEndpoint={server.url}/account;SharedAccessSignature=sig=dummy"
        monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", connection)
        monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
        yield server


def large_content(server):
    return random.randbytes(8 << 20 if server.dialect == "s3" else 30 << 20)


@pytest.mark.parametrize("path", ["", "/etcd"])
def test_documented_permissions_suffice(server, path):
    store = open_store(f"{server.dialect}://backups{path}")
    assert (store.names(), store.names("a")) == ([], [])
    for name, content in {
        "a/large": large_content(server),
        "a/marker": b"",
        "owner": b"me",
    }.items():
        put_bytes(store, name, content)
    assert (store.names(), store.names("a")) == (["a", "owner"], ["a/large", "a/marker"])
    with store.open("a/large") as file:
        assert store.sizes("a") == {"a/large": file.seek(0, 2), "a/marker": 0}
    assert store.read_head("owner", 10) == b"me"
    for _ in range(2):
        store.remove("owner")
    assert (store.names(), store.read_head("owner", 10)) == (["a"], b"")


def test_errors_are_one_line_and_leave_no_azure_client_behind(server):
    with pytest.raises(StoreError, match="does not exist"):
        open_store(f"{server.dialect}://mistyped").names()
    store, server.is_denying = open_store(f"{server.dialect}://backups"), True
    client = store._client
    with pytest.raises(StoreError, match=r"\A[^\n<]*It is denied[^\n<]*\Z"):
        put_bytes(store, "owner")
    assert server.dialect != "az" or store._client is client


def test_stalled_upload_holds_few_parts_and_times_out(server, monkeypatch):
    for deadline in ("_deadline_s", "last_step_s"):  # gcsfs has the last step's for every chunk
        monkeypatch.setattr(remote, deadline, lambda _: 2)
    server.is_reading.clear()
    with pytest.raises(StoreError, match=r"timed out|timeout"):
        put_bytes(open_store(f"{server.dialect}://backups"), "a/large", large_content(server))
    assert sum(server.stalled_bytes) <= 16 << 20
