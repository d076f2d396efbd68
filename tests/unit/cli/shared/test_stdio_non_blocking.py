"""Commands wait on a pipe that has O_NONBLOCK, and leave that flag to its other users."""

import fcntl
import os
import subprocess
import sys
import termios
from contextlib import suppress
from pathlib import Path

import pytest

from kvorum import Etcd
from tests.support.programs import start_program
from tests.support.servers import start_server
from tests.support.waiting import wait_until

ETCDCTL = (sys.executable, "-m", "kvorum.cli.etcdctl")


@pytest.fixture(scope="module")
def server():
    with start_server(extra_flags=["--bcrypt-cost=4"]) as started:
        yield started


@pytest.fixture
def pipe():
    reading, writing = os.pipe()
    with open(reading, "rb", buffering=0) as reader, open(writing, "wb", buffering=0) as writer:
        yield reader, writer


def is_drained(reader):
    return fcntl.ioctl(reader, termios.FIONREAD, bytes(4)) == bytes(4)


def is_idle(process):
    """Return whether it has exited, or all its threads sleep."""
    with suppress(OSError):
        stats = Path(f"/proc/{process.pid}/task").glob("*/stat")
        if all(stat.read_text().rpartition(") ")[2].startswith("S") for stat in stats):
            return True
    return process.poll() is not None


@pytest.mark.parametrize(
    ("words", "first", "second", "output"),
    [
        ("put k", b"one ", b"two", b"OK\n"),
        ("txn", b"\nput k 'one", b" two'\n\n\n", b"SUCCESS\n"),
        ("watch -i", b"watch --rev=1", b" watched\n", b"PUT\n"),
        ("user add ann", b"pass", b"word\npassword\n", b"Password of ann: \n"),
    ],
)
def test_input_is_read_to_its_end(words, first, second, output, server, pipe):
    reader, writer = pipe
    os.set_blocking(reader.fileno(), False)
    command = (*ETCDCTL, f"--endpoints={server.target}", *words.split())
    with (
        Etcd(server.target) as etcd,
        start_program(*command, stdin=reader, stdout=subprocess.PIPE) as process,
    ):
        etcd.put("watched", "v")
        writer.write(first)
        wait_until(lambda: is_drained(reader) and is_idle(process))
        assert not os.get_blocking(reader.fileno())
        writer.write(second)
        if words != "watch -i":  # for which the end is an error
            writer.close()
            assert process.wait() == 0
        assert process.stdout.readline() == output
        if words in {"put k", "txn"}:
            assert etcd.get("k") == "one two"
            etcd.delete("k")


@pytest.mark.parametrize(
    ("line", "stream"),
    [
        ("etcdctl get --help", "stdout"),
        ("etcdutl unknown", "stderr"),
        ("kvorum --help", "stdout"),
        ("etcd --version", "stdout"),
    ],
)
def test_output_to_a_full_pipe_is_written_whole(line, stream, pipe):
    reader, writer = pipe
    os.set_blocking(writer.fileno(), False)
    filled = writer.write(bytes(2**20))
    program, *words = line.split()
    command = (sys.executable, "-m", f"kvorum.cli.{program}", *words)
    with start_program(*command, **{stream: subprocess.PIPE}) as process:
        wanted, code = getattr(process, stream).read(), process.wait()
    with start_program(*command, **{stream: writer}) as process:
        wait_until(lambda: is_idle(process))
        assert not os.get_blocking(writer.fileno())
        writer.close()
        assert (reader.read()[filled:], process.wait()) == (wanted, code)
    assert wanted
