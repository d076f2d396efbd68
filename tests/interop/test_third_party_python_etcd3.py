"""python-etcd3 0.12 against Kvorum, and beside Kvorum's messages in one process."""

import pytest

from tests.interop.third_party import run_scenario, suite_command
from tests.support.packages import needs
from tests.support.servers import Server

pytestmark = [pytest.mark.extended, needs("etcd3")]

# Why: the docstring of the suite.
PURE_PYTHON = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}


@pytest.mark.parametrize("scenario", ["keys", "transaction", "watch", "lease", "lock", "cluster"])
def test_python_etcd3_works(server: Server, scenario: str) -> None:
    run_scenario(suite_command("python_etcd3_suite"), server.target, scenario, PURE_PYTHON)


@pytest.mark.parametrize("order", ["kvorum-first", "etcd3-first"])
def test_python_etcd3_and_kvorum_live_in_one_process(order: str) -> None:
    run_scenario(suite_command("one_process"), "etcd3", order, PURE_PYTHON)
