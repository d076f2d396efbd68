"""The S3 store against moto's server, with faults injected in front of it."""

import os
import random
import threading
from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import pytest

from kvorum.ops.backup.stores import lock, remote
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.store import Store, digest_of, open_store, put_bytes
from tests.support.packages import needs
from tests.support.seeds import SEED

pytestmark = [needs("moto", "s3fs")]
URL = "s3://backups/of/etcd"
SLOW_S = 2.5


def _error(line: str, code: str, message: str) -> list[bytes]:
    """Return the body of an error. A response to HEAD has none, and Werkzeug does not drop it."""
    body = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"
    return [] if line.startswith("HEAD") else [body.encode()]


class FaultyS3:
    """A WSGI application: moto, but for the requests that `fail` names."""

    def __init__(self) -> None:
        from moto.s3.models import s3_backends  # noqa: PLC0415 - an extra
        from moto.server import create_backend_app  # noqa: PLC0415 - an extra

        self._moto = create_backend_app("s3")
        self.backend = s3_backends["123456789012"]["aws"]
        self.backend.reset()
        self.backend.create_bucket("backups", "us-east-1")
        self.requests: list[str] = []
        self.authorization = ""
        self.put_headers: list[set[str]] = []
        self.faults: list[tuple[str, str]] = []
        self.stopping = threading.Event()
        self.denies: Callable[[str], bool] = lambda _: False
        """The bucket's policy, given a request's line."""

    def fail(self, fault: str, request: str, times: int = 1) -> None:
        """Spoil the next requests with `request` in their line: "500", "stall", "cut", "slow"."""
        self.faults += [(fault, request)] * times

    def __call__(self, environ: dict[str, Any], respond: Callable[..., object]) -> Iterable[bytes]:
        line = f"{environ['REQUEST_METHOD']} {environ['PATH_INFO']}?{environ['QUERY_STRING']}"
        self.requests.append(line)
        self.authorization = environ.get("HTTP_AUTHORIZATION", "")
        if line.startswith("PUT"):
            self.put_headers.append({name for name in environ if name.startswith("HTTP_")})
        if self.denies(line):
            environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
            respond("403 Forbidden", [("Content-Type", "application/xml")])
            return _error(line, "AccessDenied", "Access Denied")
        due = next((fault for fault in self.faults if fault[1] in line), None)
        if due is None:
            return self._moto(environ, respond)
        self.faults.remove(due)
        if due[0] == "slow":
            self.stopping.wait(SLOW_S)
            return self._moto(environ, respond)
        if due[0] == "cut":
            return self._stall_in_body(b"".join(self._moto(environ, respond)))
        environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
        if due[0] == "stall":
            self.stopping.wait()
        respond("500 Internal Server Error", [("Content-Type", "application/xml")])
        return _error(line, "InternalError", "Try again.")

    def _stall_in_body(self, body: bytes) -> Iterator[bytes]:
        yield body[: len(body) // 2]
        self.stopping.wait()


@pytest.fixture
def s3(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[FaultyS3]:
    from werkzeug.serving import make_server  # noqa: PLC0415 - comes with moto

    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    application = FaultyS3()
    server = make_server("127.0.0.1", 0, application, threaded=True)
    for name, value in {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.port}",
        "AWS_ACCESS_KEY_ID": "dummy",
        "AWS_SECRET_ACCESS_KEY": "dummy",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": str(tmp_path / "config"),
        "AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "credentials"),
    }.items():
        monkeypatch.setenv(name, value)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    yield application
    application.stopping.set()
    server.shutdown()
    thread.join()


def put(store: Store, name: str, content: bytes, folder: Path) -> None:
    (folder / "source").write_bytes(content)
    store.put(name, folder / "source")


@pytest.mark.extended
def test_s3_listing_beyond_1000_objects_is_complete_despite_a_500(s3: FaultyS3) -> None:
    names = [f"a/{number:04}" for number in range(1100)] + ["ab/1", "owner"]
    for name in [*names, "", "a/", "a/x.part"]:
        s3.backend.put_object("backups", f"of/etcd/{name}", b"")
    s3.backend.put_object("backups", "of/etcd2/a/1", b"")
    store = open_store(URL)
    s3.fail("500", "continuation-token")
    assert store.names() == ["a", "ab", "owner"]
    assert store.names("a") == names[:1100]
    assert not s3.faults
    s3.requests.clear()
    assert (store.names("ab"), store.names("missing")) == (["ab/1"], [])
    assert len(s3.requests) == 2


def test_s3_retries_each_kind_of_request_after_a_500(s3: FaultyS3, tmp_path: Path) -> None:
    store = open_store(URL)
    for method in ("PUT", "HEAD", "GET", "DELETE"):
        s3.fail("500", f"{method} /backups/of/etcd/a/file")
    put(store, "a/file", b"content", tmp_path)
    with store.open("a/file") as file:
        assert file.read() == b"content"
    store.remove("a/file")
    store.remove("a/file")
    assert (store.names(), s3.faults) == ([], [])


@pytest.mark.extended
def test_s3_retries_after_a_timeout(
    s3: FaultyS3, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(remote, "READ_TIMEOUT_S", 1.0)
    monkeypatch.setattr(remote, "CONNECT_TIMEOUT_S", 1.0)
    store = open_store(URL)
    s3.fail("stall", "PUT")
    s3.fail("cut", "GET /backups/of/etcd/a/file")
    put(store, "a/file", b"content", tmp_path)
    with store.open("a/file") as file:
        assert file.read() == b"content"
    assert not s3.faults


def test_s3_multipart_upload_is_whole_or_absent(
    s3: FaultyS3, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "2")
    content = random.Random(SEED).randbytes(2 * remote.PART_BYTES + 1)
    store = open_store(URL)
    s3.fail("500", "partNumber=2", times=2)
    with pytest.raises(StoreError, match="Try again"):
        put(store, "a/large", content, tmp_path)
    assert store.names() == []
    assert not s3.backend.get_bucket("backups").multiparts
    s3.fail("500", "partNumber=3")
    put(store, "a/large", content, tmp_path)
    assert not s3.faults
    assert digest_of(store, "a/large") == sha256(content).hexdigest()


@pytest.mark.parametrize("size_bytes", [0, 2 * remote.PART_BYTES], ids=["object", "parts"])
def test_s3_uploads_carry_only_the_checksum_that_every_server_takes(
    s3: FaultyS3, tmp_path: Path, size_bytes: int
) -> None:
    put(open_store(URL), "a/file", bytes(size_bytes), tmp_path)
    assert s3.put_headers
    for names in s3.put_headers:
        assert {one for one in names if "CHECKSUM" in one or "MD5" in one} == {"HTTP_CONTENT_MD5"}


@pytest.mark.extended
def test_s3_waits_long_but_not_for_ever_until_the_parts_are_joined(
    s3: FaultyS3, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(remote, "READ_TIMEOUT_S", 1.0)
    monkeypatch.setattr(remote, "CONNECT_TIMEOUT_S", 1.0)
    store, content = open_store(URL), bytes(2 * remote.PART_BYTES)
    complete = "POST /backups/of/etcd/a/large?uploadId="
    s3.fail("slow", complete)
    put(store, "a/large", content, tmp_path)
    assert sum(complete in line for line in s3.requests) == 1
    monkeypatch.setattr(remote, "LAST_STEP_S_MAX", 1.0)
    s3.fail("stall", complete)
    put(store, "a/large", content, tmp_path)
    assert not s3.faults


@pytest.mark.extended
def test_s3_store_that_is_down_when_opened_recovers(
    s3: FaultyS3, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    s3.fail("500", "", times=100)
    store = open_store(URL, may_be_down=True)
    with pytest.raises(StoreError):
        store.names()
    s3.faults.clear()
    put(store, "a/file", b"", tmp_path)
    assert store.names("a") == ["a/file"]


@pytest.mark.extended
def test_s3_store_reads_its_credentials_again_after_a_failure(
    s3: FaultyS3, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    credentials = tmp_path / "credentials"
    credentials.write_text("[default]\naws_access_key_id = dummy\naws_secret_access_key = dummy\n")
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    store = open_store(URL, may_be_down=True)
    s3.fail("500", "GET")
    with pytest.raises(StoreError):
        store.names()
    credentials.write_text(credentials.read_text().replace("dummy", "rotated"))
    assert store.names() == []
    assert "Credential=rotated/" in s3.authorization


async def test_s3_credentials_for_one_prefix_list_and_lock_an_empty_store(
    s3: FaultyS3, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a listing that is limited to a prefix, a missing key is forbidden too."""

    def denies(line: str) -> bool:
        key = line.partition("?")[0].partition("/backups/")[2]
        if not key:
            return "prefix=of/etcd/" not in unquote(line)
        is_missing = key not in s3.backend.get_bucket("backups").keys
        return not key.startswith("of/etcd/") or (is_missing and not line.startswith("PUT"))

    s3.denies, store = denies, open_store(URL)
    monkeypatch.setattr(lock, "HEARTBEAT_S", 0)
    assert store.names() == []
    await lock.StoreLock(store, store, print).renew("a")
    assert store.names() == ["owner-a"]
    with pytest.raises(StoreError, match="of/etcd: cannot read a/file: Forbidden"):
        store.open("a/file")


def test_s3_without_overwrites_accepts_only_the_same_content_again(s3: FaultyS3) -> None:
    """That is what the retry of an upload is, if only its response was lost."""
    store = open_store(URL)
    put_bytes(store, "a/segment", b"content")
    put_bytes(store, "a/marker")
    s3.denies = lambda line: line.startswith(("PUT", "DELETE"))
    put_bytes(store, "a/segment", b"content")
    put_bytes(store, "a/marker")
    with pytest.raises(StoreError, match="cannot write a/segment: Access Denied"):
        put_bytes(store, "a/segment", b"other")


def test_s3_missing_bucket_is_not_an_empty_store(s3: FaultyS3) -> None:
    for folder in ("", "a"):
        with pytest.raises(StoreError, match="bucket"):
            open_store("s3://missing/etcd").names(folder)


@pytest.mark.extended
def test_s3_multipart_upload_of_a_killed_writer_is_listed_and_aborted(s3: FaultyS3) -> None:
    import s3fs  # noqa: PLC0415 - an extra

    files, store = s3fs.S3FileSystem(skip_instance_cache=True), open_store(URL)
    for key in ("of/etcd/a/full.db.zst", "of/etcd2/a/full.db.zst"):
        place = {"Bucket": "backups", "Key": key}
        place["UploadId"] = files.call_s3("create_multipart_upload", **place)["UploadId"]
        files.call_s3("upload_part", PartNumber=1, Body=b"part", **place)
    (upload,) = store.uploads([])
    assert upload.name == "a/full.db.zst"
    store.abort(upload)
    assert (store.uploads([]), len(s3.backend.get_bucket("backups").multiparts)) == ([], 1)
