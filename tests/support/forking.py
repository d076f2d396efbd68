"""A fork server that makes Kvorum's commands start quickly in tests.

Importing modules and tearing them down is nearly all of the 0.3 s of CPU that `etcdctl put` takes,
and of a server's 0.75 s. `install` makes `subprocess` start `python -m kvorum.cli.NAME …` as a fork
of a template process that has only imported the commands: 0.03 s and 0.1 s. From `main()` on, the
fork behaves as a new process: it has its own arguments, environment, working directory and file
descriptors, its parent is the test, and it handles signals alike.

Backups and recoveries start a temporary member, which is a fork too. A process can adopt only its
own descendants, so these commands first fork a template for themselves.

A new process is started where a difference could show: on a terminal, with other resource limits,
with other variables that Python or a library reads at startup, and with unusual `Popen` arguments.
`KVORUM_TEST_FORKS=0` disables the fork server.
"""

import atexit
import ctypes
import fcntl
import gc
import importlib
import json
import os
import pkgutil
import resource
import runpy
import signal
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping
from functools import partial
from itertools import pairwise
from typing import Any, NoReturn

import kvorum.cli

PROGRAMS = {f"kvorum.cli.{name}" for name in ("etcd", "etcdctl", "etcdutl", "kvorum")}
PROGRAMS |= {"tests.support.forked_worker"}
TEMPORARY_MEMBER = "kvorum.embed.offline_member"
WITH_TEMPORARY_MEMBER = {"backup", "recover-quorum", "restore"}
PRELOADED = (
    "_strptime",
    "cryptography.hazmat.backends.openssl.backend",
    "encodings.idna",
    "kvorum.client.calls.handshake",
    "kvorum.embed.member",
    "kvorum.ops.backup.full.once",
    "kvorum.ops.doctor.checks",
    "kvorum.tls.contexts",
    "uvloop",
)
"""Besides all modules of `kvorum.cli`, and what these import."""
SWITCH = "KVORUM_TEST_FORKS"
READ_AT_START = ("PYTHON", "LC_", "LANG", "LD_", "MALLOC_", "GRPC_", "OPENSSL_", "SSLKEYLOGFILE")
"""Prefixes of the environment variables that are read only at startup."""
NEW_PROCESS = {"PYTHONFAULTHANDLER": "1"}
"""One of those, for a process that needs a command line and an environment of its own in /proc."""
Mains = dict[str, Callable[[], None]]
LIMITS = (resource.RLIMIT_NOFILE, resource.RLIMIT_FSIZE, resource.RLIMIT_AS)
PASSED_FDS_MAX = 4
_SIZE = struct.Struct("=I")
_PR_SET_CHILD_SUBREAPER = 36


class Template:
    """The fork server, started on first use unless there is a `connection` to one."""

    def __init__(self, connection: socket.socket | None = None) -> None:
        self._lock = threading.Lock()
        self._socket = connection
        self._prctl = ctypes.CDLL(None, use_errno=True).prctl
        self.inherited = _inherited(os.environ)

    def fork(self, request: dict[str, Any], files: list[int]) -> int:
        """Start a command with `files` as its standard streams and `pass_fds`. Return its pid."""
        data = json.dumps(request).encode()
        with self._lock:
            if self._socket is None:
                self._socket = self._start()
            # The template forks twice, and as a subreaper this process adopts the orphan.
            self._prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
            try:
                socket.send_fds(self._socket, [_SIZE.pack(len(data))], files)
                self._socket.sendall(data)
                (pid,) = _SIZE.unpack(_read_exactly(self._socket, _SIZE.size))
            except BaseException:  # such as a test's deadline; the next call would get this reply
                self._socket.close()
                self._socket = None
                raise
            finally:
                self._prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
        return int(pid)

    def _start(self) -> socket.socket:
        ours, theirs = socket.socketpair()
        with theirs:
            subprocess.Popen(
                [sys.executable, "-m", "tests.support.forking", str(theirs.fileno())],
                stdin=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                cwd=os.path.dirname(os.path.dirname(os.path.dirname(__file__))),
            ).returncode = 0  # it ends with us, and nobody waits for it
        return ours


class Popen(subprocess.Popen):
    """Uses the fork server where possible."""

    template: Template

    def _execute_child(self, args: Any, *more: Any) -> None:
        (executable, preexec, close_fds, pass_fds, cwd, env, _, _, shell, *handles) = more
        stdin_read, stdin_write, stdout_read, stdout_write, stderr_read, stderr_write = handles[:6]
        restore_signals, gid, gids, uid, umask, new_session, *group = handles[6:]
        files = [
            given if given != -1 else standard
            for standard, given in enumerate((stdin_read, stdout_write, stderr_write))
        ]
        env = os.environ if env is None else env
        argv = _forkable_argv(args)
        usual = (
            argv
            and (executable, preexec, bool(close_fds), bool(shell)) == (None, None, True, False)
            and len(pass_fds) <= PASSED_FDS_MAX
            and restore_signals
            and (gid, gids, uid, umask, new_session) == (None, None, None, -1, False)
            and group in ([], [-1])
            and _inherited(env) == self.template.inherited
            and not any(map(os.isatty, files))
        )
        if not usual:
            super()._execute_child(args, *more)  # type: ignore[misc]
            return
        request = {"argv": argv, "cwd": os.fsdecode(cwd or os.getcwd()), "env": dict(env)}
        request["pass_fds"] = list(pass_fds)
        self.pid = self.template.fork(request, [*files, *pass_fds])
        self._child_created = True
        self._close_pipe_fds(  # type: ignore[attr-defined]
            stdin_read, stdin_write, stdout_read, stdout_write, stderr_read, stderr_write
        )


def install(connection: socket.socket | None = None) -> None:
    """Make `subprocess` use the fork server."""
    if os.environ.get(SWITCH) != "0":
        Popen.template = Template(connection)
        subprocess.Popen = Popen  # type: ignore[misc]


def _forkable_argv(args: Any) -> list[str]:
    """Return the module and its arguments, if the template can run them."""
    match args:
        case [sys.executable, "-m", module, *arguments] if module in PROGRAMS:
            return [module, *map(os.fsdecode, arguments)]
        case [sys.executable, "-X", _, "-P", "-m", module, *arguments] if (
            module == TEMPORARY_MEMBER
        ):
            return [module, *map(os.fsdecode, arguments)]
    return []


def _inherited(variables: Mapping[str, str]) -> object:
    """Return the startup state that a fork cannot change."""
    startup = {name: text for name, text in variables.items() if name.startswith(READ_AT_START)}
    startup.pop("PYTHONHASHSEED", None)  # any value will do
    paths = startup.pop("PYTHONPATH", "").split(os.pathsep)
    return startup, set(paths) - {"", *sys.path}, [resource.getrlimit(one) for one in LIMITS]


def _read_exactly(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        chunk = connection.recv(size - len(data))
        if not chunk:
            raise EOFError
        data += chunk
    return data


def _run_command(mains: Mains, request: dict[str, Any], files: list[int]) -> NoReturn:
    """Run the requested command in this fork."""
    numbers = [0, 1, 2, *request["pass_fds"]]
    copies = [fcntl.fcntl(given, fcntl.F_DUPFD, max(numbers) + 1) for given in files]
    for number, copy in zip(numbers, copies, strict=True):
        os.dup2(copy, number)
    # Not up to the limit: a Python that was built for an old glibc would try each number.
    end = max(map(int, os.listdir("/proc/self/fd"))) + 1
    for kept, next_kept in pairwise([*sorted(set(numbers)), end]):
        os.closerange(kept + 1, next_kept)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["env"])
    module, *arguments = request["argv"]
    if module == "kvorum.cli.kvorum" and arguments and arguments[0] in WITH_TEMPORARY_MEMBER:
        install(_fork_template(mains))
    directory = os.path.join(kvorum.__path__[0], *module.split(".")[1:])
    sys.argv = [os.path.join(directory, "__main__.py"), *arguments]
    sys.orig_argv = [sys.executable, "-m", module, *arguments]
    try:
        mains[module]()
        code = 0
    except SystemExit as leave:
        if not isinstance(leave.code, int):
            raise
        code = leave.code
    _exit(code)


def _fork_template(mains: Mains) -> socket.socket:
    """Fork a template that ends with this process, and return the connection to it."""
    ours, theirs = socket.socketpair()
    if os.fork() == 0:
        ours.close()
        null = os.open(os.devnull, os.O_RDWR)
        for standard in range(3):  # a test may wait for the end of the command's output
            os.dup2(null, standard)
        _serve(mains, theirs)
    theirs.close()
    return ours


def _exit(code: int) -> NoReturn:
    """Exit as Python does, but skip the module teardown, which costs more than a put."""
    threading._shutdown()  # type: ignore[attr-defined]  # waits for threads that are no daemons
    atexit._run_exitfuncs()
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    except OSError:
        sys.exit(code)  # Python reports the error
    os._exit(code & 0xFF)


def _serve(mains: Mains, connection: socket.socket) -> None:
    """Fork a command for each request."""
    while True:
        head, files, _, _ = socket.recv_fds(connection, _SIZE.size, 3 + PASSED_FDS_MAX)
        if not head:
            os._exit(0)
        request = json.loads(_read_exactly(connection, *_SIZE.unpack(head)))
        ours, theirs = os.pipe()
        between = os.fork()
        if between == 0:
            program = os.fork()
            if program == 0:
                _run_command(mains, request, files)
            os.write(theirs, _SIZE.pack(program))
            os._exit(0)
        os.waitpid(between, 0)  # then the program has its new parent
        connection.sendall(os.read(ours, _SIZE.size))
        for file in (ours, theirs, *files):
            os.close(file)


def _preload() -> Mains:
    """Import the commands, and return their entry points."""
    # First these: `kvorum.cli.etcd.main` is a function until the module of that name is imported.
    mains = {name: importlib.import_module(name).main for name in PROGRAMS}
    mains[TEMPORARY_MEMBER] = partial(runpy.run_module, TEMPORARY_MEMBER, run_name="__main__")
    inside = (one.name for one in pkgutil.walk_packages(kvorum.cli.__path__, "kvorum.cli."))
    for name in (*PRELOADED, *inside):
        if not name.endswith(".__main__"):
            importlib.import_module(name)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the tests, which end this process
    gc.freeze()  # keeps the forks from copying pages
    threads = os.listdir("/proc/self/task")
    assert len(threads) == 1, "a fork has one thread, whatever the others held"
    return mains


if __name__ == "__main__":
    _serve(_preload(), socket.socket(fileno=int(sys.argv[1])))
