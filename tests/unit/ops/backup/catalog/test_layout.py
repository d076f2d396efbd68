import pytest

from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog.layout import format_time, parse_time
from tests.support.cases import for_each


@for_each("zone", ["", "Z", "+00:00", " UTC", " +0000 UTC"])
def test_time_in_utc_is_read(zone):
    assert (
        format_time(parse_time(f"2020-01-04 13:20:09{zone}", is_utc=not zone))
        == "2020-01-04T13:20:09.000Z"
    )


@for_each("zone", [" CET", " +0100 UTC", " UTC+1"])
def test_time_with_the_name_of_another_zone_is_rejected(zone):
    with pytest.raises(ConfigError, match="must be like"):
        parse_time(f"2020-01-04 13:20:09{zone}")
