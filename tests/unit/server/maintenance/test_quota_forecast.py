"""When a database will be full, and who hears of it in time."""

import math

from kvorum.rules.defrag import Sizes
from kvorum.server.maintenance.quota_forecast import SAMPLES_MIN, QuotaForecast
from tests.support.server.fakes import recording_log

GIB = 1 << 30
WARNING = "the database is nearing its quota, at which writes are rejected (NOSPACE)"


class Database:
    def __init__(self, quota: float) -> None:
        self.quota = quota
        self.in_use = 0
        log, self.events = recording_log()
        self.forecast = QuotaForecast(self.sizes, log)

    def sizes(self) -> Sizes:
        return Sizes(size=self.in_use, in_use=self.in_use, quota=self.quota)


def test_forecast_follows_growth_rate() -> None:
    database = Database(quota=2 * GIB)
    assert database.forecast.values() == {}
    for minute in range(120):
        # 6 MiB a minute come, and a compaction frees two thirds of them every five minutes.
        database.in_use = (2 * minute + 4 * (minute % 5)) << 20
        database.forecast.poll()
    (hours,) = database.forecast.values().values()
    real = (2 * GIB - database.in_use) / (2 << 20) / 60
    assert abs(hours - real) < 0.1 * real
    assert database.events.messages == [WARNING]
    assert float(database.events.fields_of(WARNING)["hours-until-full"]) < 24


def test_forecast_without_growth_is_infinite() -> None:
    database = Database(quota=GIB)
    for _ in range(SAMPLES_MIN):
        database.forecast.poll()
    assert database.forecast.hours_until_full() == math.inf
    assert database.events == []


def test_high_usage_warns_immediately_and_once() -> None:
    database = Database(quota=GIB)
    database.in_use = int(0.85 * GIB)
    database.forecast.poll()
    database.forecast.poll()
    assert database.events.messages == [WARNING]
    database.in_use = 0  # somebody made room, and it fills again
    database.forecast.poll()
    database.in_use = int(0.85 * GIB)
    database.forecast.poll()
    assert database.events.messages == [WARNING] * 2


def test_forecast_without_quota_is_infinite() -> None:
    database = Database(quota=math.inf)
    for minute in range(30):
        database.in_use = minute * GIB
        database.forecast.poll()
    assert database.forecast.values() == {}
    assert database.events == []
