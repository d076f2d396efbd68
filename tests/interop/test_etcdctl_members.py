"""Members that have not started, and learners, as our etcdctl and stock's print them."""

import re
from collections.abc import Iterator

import pytest

from tests.support.commands import OURS
from tests.support.programs import run_program
from tests.support.servers import start_server
from tests.support.stock import require_stock_35
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    stock = require_stock_35().etcdctl
    with start_server("stock") as server:
        urls = "http://127.0.0.1:9998,http://127.0.0.1:9999"
        add = ("member", "add", "new", "--learner", f"--peer-urls={urls}")
        run_program(stock, f"--endpoints={server.target}", *add, check=True)
        yield server.target


@pytest.mark.parametrize("form", ["simple", "json", "json --hex", "fields", "table", "protobuf"])
@pytest.mark.parametrize("command", ["member list", "endpoint status --cluster"])
def test_member_output_matches_stock(endpoint: str, command: str, form: str) -> None:
    def run(*client: str) -> tuple[int, bytes, bytes]:
        words = [*command.split(), "-w", *form.split()]
        done = run_program(*client, f"--endpoints={endpoint}", *words, text=False)
        assert done.stdout or done.returncode
        # 3.5.26 prints the term a second time, and the reference no longer does.
        stdout = re.sub(rb'("RaftIndex" : \d+\n)"RaftTerm" : \d+\n', rb"\1", done.stdout)
        return done.returncode, stdout, done.stderr

    stock = str(require_stock_35().etcdctl)
    # The sizes in a status change with the commit after the member was added.
    wait_until(lambda: run(stock) == run(*OURS), lambda: (run(stock), run(*OURS)))
