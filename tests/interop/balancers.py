"""nginx and HAProxy as gRPC load balancers, each with its own configuration and a loopback port."""

import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.servers import STOP_DEADLINE_S, free_port
from tests.support.waiting import wait_until

NGINX = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    client_max_body_size 0;
    server {{
        listen 127.0.0.1:{port} http2;
        location / {{ grpc_pass grpc://{target}; }}
    }}
}}
"""
HAPROXY = """
global
    maxconn 100
defaults
    mode http
    timeout connect 30s
    timeout client 60s
    timeout server 60s
listen etcd
    bind 127.0.0.1:{port} proto h2
    server member {target} proto h2
"""
FAILOVER = """
global
    maxconn 100
defaults
    timeout connect 30s
    timeout client 120s
    timeout server 120s
    timeout check 2s
backend health
    option httpchk GET /health
    server first {target} check inter 500ms fall 2
listen etcd
    mode {mode}
    bind 127.0.0.1:{port} {proto}
    server first {target} {proto} track health/first
    server other {backup} {proto} backup
"""
"""Like most balancers, it leaves open connections and streams on a member that fails its check."""


@contextmanager
def start_listener(
    command: Sequence[str], port: int, directory: Path, **env: str
) -> Iterator[None]:
    """Run a program during the block, which begins once it accepts connections on `port`."""
    log = directory / "log"
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, cwd=directory, env=env)

    def is_listening() -> bool:
        assert process.poll() is None, f"{command[0]} has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        wait_until(is_listening, f"{command[0]} does not listen")
        yield
    finally:
        process.terminate()
        try:
            process.wait(STOP_DEADLINE_S)
        finally:
            process.kill()
            print(log.read_text())


@contextmanager
def start_balancer(
    name: str, target: str, directory: Path, *, backup: str = "", mode: str = "http"
) -> Iterator[str]:
    """Run "nginx" or "haproxy" in front of `target`, and yield its endpoint.

    HAProxy can fail over to `backup`: for each call in `mode` "http", for each connection in "tcp".
    """
    program, port, file = Path("/usr/sbin", name), free_port(), directory / "balancer.conf"
    if not program.exists():
        pytest.skip(f"no {program}: install Debian's {name}")
    template, flags = {
        "nginx": (NGINX, ["-e", "stderr", "-p", str(directory), "-c"]),
        "haproxy": (FAILOVER if backup else HAPROXY, ["-db", "-f"]),
    }[name]
    proto = "proto h2" if mode == "http" else ""
    file.write_text(
        template.format(port=port, target=target, backup=backup, mode=mode, proto=proto)
    )
    with start_listener([str(program), *flags, str(file)], port, directory):
        yield f"127.0.0.1:{port}"
