from contextlib import closing
from http.client import HTTPConnection

import pytest

from kvorum.cli.kvorum.status_page import status_page
from kvorum.ops.backup.service.metrics import ServiceMetrics
from tests.support.servers import free_port


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "[::1]"])
def test_status_page_listens_in_the_family_of_its_address(host: str) -> None:
    address = f"{host}:{free_port()}"
    with (
        status_page(f"http://{address}", ServiceMetrics(healthy_s_max=30)),
        closing(HTTPConnection(address, timeout=30)) as connection,
    ):
        connection.request("GET", "/metrics")
        assert b"kvorum_backup_healthy 0" in connection.getresponse().read()
