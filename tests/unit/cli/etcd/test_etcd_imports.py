"""A default start imports no optional module, since imports dominate its time."""

from pathlib import Path

import pytest

from tests.support.programs import run_python

NOT_NEEDED = {
    "bcrypt",
    "click",
    "ctypes",
    "dns",
    "google.protobuf.json_format",
    "grpc",
    "http.client",
    "kvorum.client",
    "opentelemetry",
    "prometheus_client",
    "rich",
    "wsproto",
    "yaml",
}
PROGRAM = f"""
import asyncio, sys
import kvorum.cli.etcd.main
from kvorum.embed import Config, Member

async def start():
    url = ("http://127.0.0.1:0",)
    async with Member(Config(data_dir=sys.argv[1], listen_client_urls=url, listen_peer_urls=url)):
        print(*sorted({NOT_NEEDED} & set(sys.modules)))

asyncio.run(start())
"""


@pytest.mark.slow
def test_default_start_imports_no_optional_module(tmp_path: Path) -> None:
    done = run_python("-c", PROGRAM, str(tmp_path / "data"))
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == []
