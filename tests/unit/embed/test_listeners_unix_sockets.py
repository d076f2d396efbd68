"""Members that listen on Unix sockets: what a URL means, and what becomes of the socket's file."""

import os
import signal
import socket
import stat
from pathlib import Path

import pytest

from kvorum.client import Client
from kvorum.embed import Config, Member
from kvorum.errors import ConfigError
from tests.support.servers import start_server

ANY_PORT = "http://127.0.0.1:0"


def config_of(folder: Path, client_url: str) -> Config:
    return Config(
        data_dir=folder / "data",
        listen_client_urls=(client_url, ANY_PORT),
        advertise_client_urls=(client_url,),
        listen_peer_urls=(ANY_PORT,),
    )


@pytest.mark.parametrize(
    ("url", "file", "endpoints"),
    [
        ("unix://{}/a.sock", "a.sock", ["unix://{}/a.sock", "unix:{}/a.sock", "unix:a.sock"]),
        ("unix://localhost:12", "localhost:12", ["unix://localhost:12", "unix:localhost:12"]),
        ("unix:b.sock", "b.sock", ["unix://b.sock"]),
        ("unix://{}/a%20b", "a b", ["unix://{}/a%20b"]),
    ],
)
async def test_unix_socket_serves_clients(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, url: str, file: str, endpoints: list[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    url = url.format(tmp_path)
    async with Member(config_of(tmp_path, url)) as member:
        assert url in member.client_urls
        assert stat.S_ISSOCK((tmp_path / file).stat().st_mode)
        for endpoint in (endpoint.format(tmp_path) for endpoint in endpoints):
            async with Client([endpoint]) as client:
                await client.kv.put(b"k", endpoint.encode())
                assert (await client.kv.get(b"k")).kvs[0].value == endpoint.encode()
                (one,) = (await client.cluster.member_list()).members
                assert list(one.clientURLs) == [url]
    assert not (tmp_path / file).exists()


def test_stale_unix_socket_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "etcd.sock"
    flags = [f"--listen-metrics-urls=unix://{path}"]
    with start_server(extra_flags=flags) as server:
        server.kill9()
        assert path.exists()
        server.restart()
        assert path.exists()
        assert server.terminate() == -signal.SIGTERM
        assert not path.exists()


async def test_socket_in_use_and_regular_file_are_not_replaced(tmp_path: Path) -> None:
    """Stock removes both."""
    path = tmp_path / "taken"
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(os.fspath(path))
        other.listen()
        with pytest.raises(ConfigError, match=f"listen unix {path}: bind: address already in use"):
            await Member(config_of(tmp_path, f"unix://{path}")).start()
        assert path.exists()
    path.unlink()
    path.write_text("letter")
    with pytest.raises(ConfigError, match=f"listen unix {path}: .*is not a socket"):
        await Member(config_of(tmp_path, f"unix://{path}")).start()
    assert path.read_text() == "letter"


async def test_invalid_socket_path_is_reported(tmp_path: Path) -> None:
    for path, reason in (
        (tmp_path / "missing" / "a", "no such file or directory"),
        (tmp_path / ("a" * 120), "path too long"),
    ):
        with pytest.raises(ConfigError, match=f"listen unix {path}: bind: .*{reason}"):
            await Member(config_of(tmp_path, f"unix://{path}")).start()
