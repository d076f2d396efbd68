"""aetcd 1.0 (asyncio) against Kvorum, and beside Kvorum's messages in one process."""

import pytest

from tests.interop.third_party import run_scenario, suite_command
from tests.support.packages import needs
from tests.support.servers import Server

pytestmark = [pytest.mark.extended, needs("aetcd")]


@pytest.mark.parametrize("scenario", ["keys", "transaction", "watch", "lease", "lock"])
def test_aetcd_works(server: Server, scenario: str) -> None:
    run_scenario(suite_command("aetcd_suite"), server.target, scenario)


@pytest.mark.parametrize("order", ["kvorum-first", "aetcd-first"])
def test_aetcd_and_kvorum_live_in_one_process(order: str) -> None:
    run_scenario(suite_command("one_process"), "aetcd", order)
