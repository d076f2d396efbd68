"""Memfds on every build of Python, and what uses them."""

import ctypes
import errno
import os
import re
import ssl
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import NoReturn

import pytest

import kvorum
from kvorum.client import Client, TlsOptions
from kvorum.client.calls import tls_context
from kvorum.client.calls.tls import ClientTls
from kvorum.errors import ConfigError
from kvorum.tls import memfd
from tests.support import chains
from tests.support.packages import uninstall
from tests.unit.client.calls.h2_server import EchoServer
from tests.unit.client.calls.test_transport import echo
from tests.unit.tls.test_verifier import files, issued

BUILD_DEPENDENT = re.compile(
    r"\b(?:os\.(?:memfd_create|MFD_|pidfd_|P_PIDFD|copy_file_range|RWF_|eventfd|getrandom|timerfd_)"
    r"|signal\.pidfd_|fcntl\.F_(?:\w+_SEALS|SEAL_)|mmap\.MADV_FREE|select\.EPOLLEXCLUSIVE"
    r"|socket\.(?:TCP_NOTSENT_LOWAT|SO_INCOMING_CPU|IPPROTO_MPTCP|IPV6_DONTFRAG|IPV6_\w*PATHMTU))"
)
"""Names that a Python built for an old C library lacks."""


@pytest.fixture(autouse=True)
def without_memfd_create(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)


def forbidden(*_: object) -> NoReturn:
    raise PermissionError(errno.EPERM, "forbidden by seccomp")


def test_source_uses_no_build_dependent_name() -> None:
    for path in Path(kvorum.__file__).parent.rglob("*.py"):
        assert path.name == "memfd.py" or not BUILD_DEPENDENT.search(path.read_text()), path


@pytest.mark.parametrize("has_wrapper", [True, False])
def test_memfd_is_created_through_libc(monkeypatch: pytest.MonkeyPatch, has_wrapper: bool) -> None:
    if not has_wrapper:
        old_libc = SimpleNamespace(syscall=ctypes.CDLL(None, use_errno=True).syscall)
        monkeypatch.setattr(memfd, "_load_libc", lambda: old_libc)
    with open(memfd.create_memfd("name", b"content"), "rb") as file:
        path = Path(f"/proc/self/fd/{file.fileno()}")
        assert (os.readlink(path), path.read_bytes()) == ("/memfd:name (deleted)", b"content")
        assert not os.get_inheritable(file.fileno())
    with pytest.raises(OSError, match="Invalid argument"):
        memfd.create_memfd("long" * 100, b"")


@pytest.mark.parametrize("lacking", ["os.memfd_create", "ctypes", "permission", "/proc"])
async def test_client_presents_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lacking: str
) -> None:
    info = files(tmp_path, issued(chains.member()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(info.cert_file)
    context.load_verify_locations(info.trusted_ca_file)
    context.verify_mode = ssl.CERT_REQUIRED
    if lacking == "ctypes":
        memfd._load_libc.cache_clear()
        uninstall(monkeypatch, memfd, "ctypes")
    elif lacking == "permission":
        monkeypatch.setattr(tls_context, "create_memfd", forbidden)
    elif lacking == "/proc":
        load = ssl.SSLContext.load_cert_chain
        monkeypatch.setattr(
            ssl.SSLContext,
            "load_cert_chain",
            lambda self, path, *key: load(self, path.replace("/proc/", "/missing/"), *key),
        )
    tls = TlsOptions(ca_file=info.trusted_ca_file, cert_file=info.cert_file, key_file=info.key_file)
    async with (
        EchoServer().serving(ssl=context) as server,
        Client(server.endpoint, tls=tls) as client,
    ):
        await echo(client.transport)


def test_key_pair_from_pipe_needs_memfd(monkeypatch: pytest.MonkeyPatch) -> None:
    case = issued(chains.member())
    reading, writing = os.pipe()
    with open(reading, "rb"):
        with open(writing, "w") as pipe:
            pipe.write(chains.certs_pem(case.chain) + chains.key_pem(case.key))
        options = TlsOptions(cert_file=f"/dev/fd/{reading}", key_file=f"/dev/fd/{reading}")
        ClientTls(options, verify=False)
        monkeypatch.setattr(tls_context, "create_memfd", forbidden)
        with pytest.raises(ConfigError, match="not a regular file"):
            ClientTls(options, verify=False)


def test_process_title_is_set() -> None:
    script = """if True:
        import os, pathlib
        vars(os).pop("memfd_create", None)
        from kvorum.cli.etcd.title import set_title
        from kvorum.ops.upgrade.process_lookup import Process
        set_title("etcd", ["--name=a"])
        own = pathlib.Path("/proc/self")
        print(*(own / "cmdline").read_text().split("\\0")[:2], Process(own).args()[1])
    """
    output = subprocess.check_output([sys.executable, "-c", script, "--name=a"], text=True)
    assert output == "etcd --name=a -c\n"
