"""The simple output format."""

import pytest

from kvorum.cli.etcdctl.display.simple import SimpleDisplay
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import RangeResponse


def test_hex_escapes_each_byte_and_leaves_an_empty_value_empty(
    capfd: pytest.CaptureFixture[str],
) -> None:
    kvs = [KeyValue(key=b"a", value=b" \x00\xff"), KeyValue(key=b"b")]
    SimpleDisplay(is_hex=True).get(RangeResponse(kvs=kvs))
    assert capfd.readouterr().out.split("\n") == [r"\x61", r"\x20\x00\xff", r"\x62", "", ""]
