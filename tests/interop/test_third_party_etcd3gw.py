"""etcd3gw 2.7 by the JSON gateway: as a library, and the functional tests that ship inside it.

The suites run on stock too, which shows that they are right.
"""

import re
from collections.abc import Iterator

import pytest

from tests.interop.third_party import run_scenario, suite_command
from tests.support.packages import needs
from tests.support.programs import run_python
from tests.support.servers import Server, start_server

pytestmark = [pytest.mark.extended, needs("etcd3gw", "oslotest")]

OWN_TESTS = 23


@pytest.fixture(scope="module", params=["kvorum", "stock"])
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    with start_server(request.param) as running:
        yield running


@pytest.mark.parametrize("scenario", ["keys", "transaction", "lease", "watch", "lock"])
def test_etcd3gw_works(server: Server, scenario: str) -> None:
    run_scenario(suite_command("etcd3gw_suite"), server.target, scenario)


def test_etcd3gw_own_suite_passes(server: Server) -> None:
    env = {"TOOZ_TEST_HTTP_URL": server.client_url, "TOOZ_TEST_ETCD_PORT": str(server.client_port)}
    ran = run_python("-W", "ignore", "-m", "unittest", "etcd3gw.tests.test_etcd3gw", env=env)
    assert ran.returncode == 0, ran.stderr[-4000:]
    found = re.search(r"Ran (\d+) tests", ran.stderr)
    assert found is not None
    assert int(found[1]) >= OWN_TESTS
    assert "skipped" not in ran.stderr.splitlines()[-1]
