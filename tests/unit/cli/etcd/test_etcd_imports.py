"""A member loads no optional module, and has loaded all others before it serves.

A later import would stall its event loop. It would fail without a free descriptor, and after an
upgrade in place it would load another release's code.
"""

import json
import subprocess
import sys
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import pytest
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Request

from kvorum import Etcd
from kvorum.ops.local.pki import Certificates
from tests.support.programs import run_program, start_program
from tests.support.servers import http_request

pytestmark = pytest.mark.slow

NOT_NEEDED = {
    "OpenSSL",
    "click",
    "cryptography",
    "dns",
    "google.protobuf.json_format",
    "grpc",
    "http.client",
    "kvorum.client",
    "opentelemetry",
    "prometheus_client",
    "rich",
    "yaml",
}
UNRESOLVED = {
    "kvorum": "exports the client",
    "kvorum.auth.jwt_token": "at the start, with JWTs",
    "kvorum.cli.etcd": "at the start",
    "kvorum.cli.etcd.flags": "at the start, with a configuration file",
    "kvorum.datadir.v2data": "at the start, with v2 data",
    "kvorum.embed.bootstrap": "at the start, with discovery",
    "kvorum.embed.tls": "at the start, with generated certificates",
    "kvorum.embed.tracing": "at the start, with tracing",
    "kvorum.embed.tuning": "at the start, with mlock",
    "kvorum.network.resolving": "on a lookup's own thread, where a failure is a failed lookup",
}
"""The modules whose lazy imports a member with TLS has not loaded, and when it would."""
PROGRAM = """
import asyncio, json, sys, types
import kvorum.cli.etcd.main
from kvorum.embed import Config, Member

def is_unloaded(value):
    if type(value) is not types.LazyImportType:
        return False
    name = repr(value).split("'")[1]
    module, _, attribute = name.rpartition(".")
    return name not in sys.modules and attribute not in dir(sys.modules.get(module))

async def serve():
    url = ("http://127.0.0.1:0",)
    options = {"listen_client_urls": url, "listen_peer_urls": url} | json.loads(sys.argv[1])
    async with Member(Config(bcrypt_cost=4, **options)) as member:
        at_start = set(sys.modules)
        print(member.client_urls[0], *at_start, flush=True)
        await asyncio.to_thread(sys.stdin.read)
    print(*sys.modules.keys() - at_start)
    for name in at_start:
        if name.startswith("kvorum") and any(map(is_unloaded, vars(sys.modules[name]).values())):
            print(name)

asyncio.run(serve())
"""


@contextmanager
def embedded(tmp_path, *python_flags, **options):
    """Yield the member's process, its address, and the modules with which it began to serve."""
    options = json.dumps({"data_dir": str(tmp_path / "data"), **options})
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with start_program(sys.executable, *python_flags, "-c", PROGRAM, options, **pipes) as process:
        url, *modules = process.stdout.readline().split()
        yield process, url.partition("//")[2], set(modules)


def stop(process):
    lines = process.communicate(timeout=60)[0].splitlines()
    assert process.returncode == 0
    return lines


def use_each_interface(target, tmp_path):
    with Etcd(target, timeout_s=30) as etcd, etcd.cache("") as cache, etcd.lock("job") as lock:
        etcd.put("key", "value", guard=lock)
        cache.sync()
        assert cache["key"] == "value"
    for path in ("/health", "/metrics", "/readyz", "/version", "/debug/vars"):
        assert http_request(target, path).status == 200
    assert http_request(target, "/v3/kv/range", '{"key": "a2V5"}').status == 200
    assert http_request(target, "/v3/kv/range", "{").status == 400
    with closing(HTTPConnection(target, timeout=30)) as connection:
        websocket = WSConnection(ConnectionType.CLIENT)
        connection.send(websocket.send(Request(target, "/v3/watch")))
        websocket.receive_data(connection.sock.recv(4096))
        assert isinstance(next(websocket.events()), AcceptConnection)
    for line in ("user add root:secret", "compact 2", "defrag", f"snapshot save {tmp_path}/db"):
        etcdctl = sys.executable, "-m", "kvorum.cli.etcdctl", f"--endpoints={target}"
        run_program(*etcdctl, *line.split(), check=True)


def test_member_loads_what_it_needs_before_it_serves(tmp_path):
    with embedded(tmp_path) as (process, target, modules):
        use_each_interface(target, tmp_path)
        assert (modules & NOT_NEEDED, stop(process)[0]) == (set(), "")


def test_each_lazy_import_of_a_serving_member_is_accounted_for(tmp_path):
    Certificates(tmp_path).make()
    files = {"cert_file": f"{tmp_path}/pki/member.crt", "key_file": f"{tmp_path}/pki/member.key"}
    with embedded(tmp_path, listen_client_urls=["https://127.0.0.1:0"], **files) as (process, *_):
        late, *unresolved = stop(process)
    assert not late
    assert "kvorum.network.resolving" in unresolved
    assert set(unresolved) <= UNRESOLVED.keys()


def test_embedded_member_works_if_all_imports_are_lazy(tmp_path):
    with embedded(tmp_path, "-X", "lazy_imports=all") as (process, target, _):
        use_each_interface(target, tmp_path)
        stop(process)
