"""When a database will be full, and who hears of it in time."""

from __future__ import annotations

import math

from kvorum.rules.defrag import Sizes
from kvorum.server.maintenance.quota_forecast import SAMPLES_MIN, QuotaForecast
from tests.unit.server.fakes import recording_log

GIB = 1 << 30
WARNING = "the database is nearing its quota, at which writes are rejected (NOSPACE)"


class Database:
    def __init__(self, quota: float) -> None:
        self.quota = quota
        self.in_use = 0

    def sizes(self) -> Sizes:
        return Sizes(size=self.in_use, in_use=self.in_use, quota=self.quota)


def test_forecast_follows_growth_rate() -> None:
    log, events = recording_log()
    database = Database(quota=2 * GIB)
    watch = QuotaForecast(database.sizes, log)
    assert watch.values() == {}
    for minute in range(120):
        # 6 MiB a minute come, and a compaction frees two thirds of them every five minutes.
        database.in_use = (2 * minute + 4 * (minute % 5)) << 20
        watch.poll()
    (hours,) = watch.values().values()
    assert isinstance(hours, float)
    real = (2 * GIB - database.in_use) / (2 << 20) / 60
    assert abs(hours - real) < 0.1 * real
    assert events.messages == [WARNING]
    assert float(events.fields_of(WARNING)["hours-until-full"]) < 24


def test_forecast_without_growth_is_infinite() -> None:
    log, events = recording_log()
    database = Database(quota=GIB)
    watch = QuotaForecast(database.sizes, log)
    for _ in range(SAMPLES_MIN):
        watch.poll()
    assert watch.hours_until_full() == math.inf
    assert events == []


def test_high_usage_warns_immediately_and_once() -> None:
    log, events = recording_log()
    database = Database(quota=GIB)
    watch = QuotaForecast(database.sizes, log)
    database.in_use = int(0.85 * GIB)
    watch.poll()
    watch.poll()
    assert events.messages == [WARNING]
    database.in_use = 0  # somebody made room, and it fills again
    watch.poll()
    database.in_use = int(0.85 * GIB)
    watch.poll()
    assert events.messages == [WARNING] * 2


def test_forecast_without_quota_is_infinite() -> None:
    log, events = recording_log()
    database = Database(quota=math.inf)
    watch = QuotaForecast(database.sizes, log)
    for minute in range(30):
        database.in_use = minute * GIB
        watch.poll()
    assert watch.values() == {}
    assert events == []
