"""What the benchmarks' command lines share: checked arguments, and an exit that cleans up."""

import argparse
import shlex
import shutil
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NoReturn

from tests.support.servers import ServerError

from bench.loadgen import LoadError

ROOT = Path(__file__).parent.parent
KVORUM = f"{sys.executable} -P -m kvorum.cli.etcd"
SERVERS = {
    "stock 3.6": f"{ROOT}/.stock/3.6/bin/etcd",
    "stock 3.7": f"{ROOT}/.stock/3.7/bin/etcd",
    "pure": f"env PYTHONPATH={ROOT}/src {KVORUM}",
    "compiled": f"env PYTHONPATH={ROOT}/build/compiled {KVORUM}",
}
BUILDS = {".stock/3.6": "stock36", ".stock/3.7": "stock37", "build/compiled": "build/compiled"}
"""A directory that `SERVERS` uses, and the make target that creates it."""


def between[Number: (int, float)](low: Number, high: Number) -> Callable[[str], Number]:
    """Return an argparse type for numbers of the bounds' type."""

    def number(text: str) -> Number:
        if not low <= (value := type(low)(text)) <= high:
            raise argparse.ArgumentTypeError(f"{text} is not between {low} and {high}")
        return value

    return number


DELAY_MS = between(0.0, 1000.0)
ROUNDS = between(1, 1000)


def new_file(text: str) -> Path:
    """An argparse type, so that a mistyped path does not cost the results of a run."""
    if (path := Path(text)).is_dir() or not path.parent.is_dir():
        raise argparse.ArgumentTypeError(f"{text} is not a file in an existing directory")
    return path


def commands_of(servers: Sequence[str], parser: argparse.ArgumentParser) -> dict[str, str]:
    """Resolve arguments of the form NAME[=COMMAND]."""
    commands = {}
    for name, _, given in (server.partition("=") for server in servers):
        if not given.strip() and name not in SERVERS:
            parser.error(f"{name!r} needs a command; known without one: {', '.join(SERVERS)}")
        command = commands[name] = given.strip() or SERVERS[name]
        # Without its directory, `compiled` would import the pure Python source.
        for directory, target in BUILDS.items():
            if str(ROOT / directory) in command and not (ROOT / directory).exists():
                parser.error(f"{name!r} is not built: run `make {target}`")
        try:
            program = shlex.split(command)[0]
        except ValueError as error:
            parser.error(f"the command of {name!r}: {error}")
        if shutil.which(program) is None:
            parser.error(f"the command of {name!r}: {program} is not an executable file")
    return commands


def run(main: Callable[[], object]) -> NoReturn:
    """Run a benchmark. A signal unwinds the stack, which ends its servers and removes its files."""
    for stop_signal in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop_signal, lambda number, _: sys.exit(128 + number))
    try:
        main()
    except (LoadError, ServerError, AssertionError) as error:
        sys.exit(str(error))
    sys.exit(0)
