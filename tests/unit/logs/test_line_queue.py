"""Log outputs whose reader has stopped."""

import json
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvorum.config.config import Config
from kvorum.logs import line_queue, outputs
from kvorum.logs.journal import Journal
from kvorum.logs.outputs import open_log
from tests.support.calls import Calls
from tests.support.programs import start_program
from tests.support.servers import free_port, is_healthy, server_command, start_server
from tests.support.waiting import TIMEOUT_S, wait_until


@pytest.fixture
def full_pipe(tmp_path: Path) -> Iterator[Path]:
    """A FIFO, full of empty lines, that nobody reads."""
    path = tmp_path / "pipe"
    os.mkfifo(path)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    writer = os.open(path, os.O_WRONLY | os.O_NONBLOCK)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n" * 4096)
    os.close(writer)
    yield path
    os.close(reader)


def test_blocked_output_drops_and_counts_only_its_own_lines(full_pipe, tmp_path, monkeypatch):
    monkeypatch.setattr(line_queue, "MAX_QUEUED_BYTES", 1000)
    file = tmp_path / "file"
    log = open_log(Config(log_outputs=(str(full_pipe), str(file))))
    for number in range(30):
        log.logger.info("line", number=number)
        wait_until(lambda number=number: file.read_text().count("\n") > number)
    dropped = line_queue.count_dropped_lines()[str(full_pipe)]
    with full_pipe.open() as reader, ThreadPoolExecutor() as pool:
        pool.submit(log.close)
        lines = [json.loads(line) for line in reader if line.strip()]
    assert [line["number"] for line in lines if "number" in line] == list(range(30 - dropped))
    assert [line["count"] for line in lines if "count" in line] == [dropped]


def test_flush_waits_for_a_line_that_one_output_passes_to_another(monkeypatch):
    """As the journal's does to stderr, when the journal is gone."""
    monkeypatch.setattr(line_queue, "EXIT_WAIT_S", TIMEOUT_S)

    def send(line, write):
        def write_late(data):
            time.sleep(0.05)
            write(data)

        queue = line_queue.LineQueue("slow", SimpleNamespace(write=write_late, close=lambda: None))
        queue.put(line)
        queue.close()

    written = []
    send(b"last", lambda line: send(line, written.append))
    line_queue.flush_logs()
    assert written == [b"last"]


def test_busy_journal_gets_every_line_later(tmp_path, monkeypatch):
    path = str(tmp_path / "socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journald:
        journald.bind(path)
        journald.settimeout(TIMEOUT_S)
        monkeypatch.setattr(outputs, "Journal", lambda: Journal(path))
        log = open_log(Config(log_outputs=("systemd/journal",)))
        for number in range(1000):
            log.logger.info(f"line {number}")
        for number in range(1000):
            assert b'"line %d"' % number in journald.recv(4096)
        log.close()


@pytest.mark.slow
def test_member_with_blocked_outputs_serves_audits_and_exits(full_pipe, tmp_path):
    script, file, audit = tmp_path / "etcd", tmp_path / "file", tmp_path / "audit"
    script.write_text(f'#!/bin/sh\nexec {" ".join(server_command())} "$@" >{full_pipe} 2>&1\n')
    script.chmod(0o700)
    flags = [f"--log-outputs=stdout,stderr,/dev/full,{file}", f"--audit-log={audit}"]
    with start_server(str(script), extra_flags=flags) as server, Calls(server.target) as calls:

        def has_counted_drops() -> bool:
            with urllib.request.urlopen(f"{server.client_url}/metrics") as response:
                series = b'kvorum_log_lines_dropped_total{output="/dev/full"} '
                return float(response.read().partition(series)[2].split()[0]) > 0

        wait_until(has_counted_drops)
        calls.put(b"audited")
        assert server.terminate() == -signal.SIGTERM
    assert "audited" in audit.read_text()
    assert "closed etcd server" in file.read_text()


@pytest.mark.slow
@pytest.mark.parametrize("proxy", ["gateway", "grpc-proxy"])
def test_proxy_with_blocked_stderr_serves_and_exits(full_pipe, tmp_path, proxy):
    port = free_port()
    with start_server() as server, full_pipe.open("wb") as stderr:
        flags = [f"--endpoints={server.target}", f"--listen-addr=127.0.0.1:{port}"]
        command = [*server_command(), proxy, "start", *flags]
        with start_program(*command, stderr=stderr, cwd=tmp_path) as process:
            wait_until(lambda: is_healthy(port))
            process.terminate()
            assert process.wait(TIMEOUT_S) == -signal.SIGTERM


@pytest.mark.slow
def test_interpreter_output_is_queued_and_never_blocks_the_exit(full_pipe):
    program = """
import logging
from kvorum.cli.etcd.process import unblock_stderr
unblock_stderr()
logging.getLogger("library").error("first")
raise ValueError("last")
"""
    command = [sys.executable, "-c", program]
    with full_pipe.open("wb") as stderr:
        assert subprocess.call(command, stderr=stderr, timeout=TIMEOUT_S) == 1
    lines = subprocess.run(command, capture_output=True, check=False).stderr.splitlines()
    assert (lines[0], lines[-1]) == (b"first", b"ValueError: last")
