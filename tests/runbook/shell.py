"""Kvorum's programs on the PATH of a shell, started as cheaply as by `tests.support.forking`.

Each program is a stub that sends its arguments, environment, directory and standard streams to the
test process, which starts the real one. The stub forwards signals to it and exits with its code.
"""

import contextlib
import marshal
import os
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

PROGRAMS = ("etcd", "etcdctl", "etcdutl", "kvorum")
REQUEST_BYTES_MAX = 1 << 20

# It imports only built-in modules: `socket` and `signal` would double its cost.
STUB = r"""#!{python} -IS
import _signal, _socket, marshal, posix, sys
connection = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
connection.connect({address!r})
for number in (_signal.SIGINT, _signal.SIGTERM):
    _signal.signal(number, lambda number, _: posix.kill(pid, number))
_signal.pthread_sigmask(_signal.SIG_BLOCK, (_signal.SIGINT, _signal.SIGTERM))
streams = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
request = marshal.dumps(({name!r}, sys.argv[1:], posix.environ, posix.getcwd()))
connection.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, streams)])
pid = int(connection.recv(20))
_signal.pthread_sigmask(_signal.SIG_SETMASK, ())
code = int(connection.recv(20))
sys.exit(code if code >= 0 else 128 - code)
"""


class _Launcher(socketserver.ThreadingUnixStreamServer):
    socket_type = socket.SOCK_SEQPACKET

    def __init__(self, address: str) -> None:
        super().__init__(address, socketserver.BaseRequestHandler)
        self.processes: list[subprocess.Popen[bytes]] = []

    def finish_request(self, request: socket.socket, client_address: object) -> None:  # type: ignore[override]
        data, streams, _, _ = socket.recv_fds(request, REQUEST_BYTES_MAX, 3)
        name, arguments, variables, cwd = marshal.loads(data)
        try:
            process = subprocess.Popen(
                [sys.executable, "-m", f"kvorum.cli.{name}", *arguments],
                stdin=streams[0],
                stdout=streams[1],
                stderr=streams[2],
                cwd=cwd,
                env={os.fsdecode(key): os.fsdecode(value) for key, value in variables.items()},
            )
        finally:
            for stream in streams:
                os.close(stream)
        self.processes.append(process)
        with contextlib.suppress(ConnectionError):  # the stub was killed
            request.send(b"%d" % process.pid)
            request.send(b"%d" % process.wait())


@contextlib.contextmanager
def programs_on_path() -> Iterator[str]:
    """Yield a PATH that starts with `PROGRAMS`. Those that still run afterwards are killed."""
    with (
        tempfile.TemporaryDirectory(prefix="kvorum-path-") as directory,
        _Launcher(f"{directory}/socket") as launcher,
    ):
        for name in PROGRAMS:
            stub = Path(directory, name)
            address = launcher.server_address
            stub.write_text(STUB.format(python=sys.executable, address=address, name=name))
            stub.chmod(0o755)
        thread = threading.Thread(target=launcher.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield f"{directory}{os.pathsep}{os.environ['PATH']}"
        finally:
            launcher.shutdown()
            thread.join()
            for process in launcher.processes:
                process.kill()
