"""The log and a metric tell when a certificate ends."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvorum.config.config import Config
from kvorum.embed import tls
from kvorum.logs.logger import Logger
from kvorum.tls.pem import read_certs
from tests.support.certificates import Certificates, Pair
from tests.support.server.fakes import Events
from tests.support.servers import start_server
from tests.support.waiting import async_wait_until

WARNING = "a certificate expires soon"
URLS = ("https://127.0.0.1:2379",)


def ending(folder: Path, days: int, days_left: int) -> Pair:
    begin = datetime.now(UTC) - timedelta(days=days - days_left)
    return Certificates(folder).pair("ending", days=days, valid_from=begin)


def security_of(pair: Pair, log: Events) -> tls.Security:
    config = Config(
        listen_client_urls=URLS,
        advertise_client_urls=URLS,
        cert_file=str(pair.cert),
        key_file=str(pair.key),
    )
    return tls.Security(config, Logger(log.append))


def warnings(log: Events) -> int:
    return sum(WARNING in line for line in log.messages)


@pytest.mark.parametrize(
    ("days", "days_left", "count"), [(365, 31, 0), (365, 29, 1), (40, 11, 0), (40, 9, 1)]
)
async def test_expiry_warning_starts_30_days_or_quarter_lifetime_early(
    tmp_path: Path, days: int, days_left: int, count: int
) -> None:
    log = Events()
    security = security_of(ending(tmp_path, days, days_left), log)
    for _ in range(2):  # the second look on one day adds nothing
        security.watch_expiry()
        security.stop()
    assert warnings(log) == count


async def test_expiry_warning_repeats_until_certificate_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "EXPIRY_CHECK_INTERVAL_S", 0.001)
    monkeypatch.setattr(tls, "WARNING_S", 0.0)
    log, pair = Events(), ending(tmp_path, 365, 1)
    security = security_of(pair, log)
    security.watch_expiry()
    await async_wait_until(lambda: warnings(log) > 1, "the warning is repeated")
    security.stop()
    for new, old in zip(Certificates(tmp_path / "new").server, pair, strict=True):
        new.replace(old)
    log.clear()
    security.watch_expiry()
    security.stop()
    assert warnings(log) == 0


def test_certificate_expiry_is_logged_and_exported_as_metric(tmp_path: Path) -> None:
    pair = ending(tmp_path, 365, 1)
    end = read_certs(pair.cert)[0].not_valid_after_utc
    flags = [f"--cert-file={pair.cert}", f"--key-file={pair.key}"]
    with start_server(client_schemes=("http", "https"), extra_flags=flags) as server:
        with urlopen(f"{server.client_url}/metrics") as page:
            (metric,) = (line for line in page if line.startswith(b"kvorum_certificate_expiration"))
        (warning,) = (line for line in server.log_text().splitlines() if WARNING in line)
    assert str(pair.cert) in warning
    assert f"{end:%FT%TZ}" in warning
    assert bytes(pair.cert) in metric
    assert float(metric.split()[-1]) == end.timestamp()
