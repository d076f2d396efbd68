"""A body cut into values."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.rpc.gateway.jsonpb import JsonError
from kvorum.rpc.gateway.values import ValueReader

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=4), inner),
    max_leaves=8,
)


def all_of(reader: ValueReader, *, ended: bool = False) -> list[str]:
    found = []
    while (text := reader.take(ended=ended)) is not None:
        found.append(text.decode())
    return found


@pytest.fixture
def reader() -> ValueReader:
    return ValueReader(100)


@given(
    values=st.lists(VALUES, max_size=5),
    space=st.sampled_from([" ", "\n", " \r\n\t"]),
    size=st.integers(1, 20),
)
def test_values_do_not_depend_on_body_split(values: list[Any], space: str, size: int) -> None:
    body = space.join(map(json.dumps, values)).encode()
    reader = ValueReader(1000)
    found = []
    for at in range(0, len(body), size):
        reader.feed(body[at : at + size])
        found += all_of(reader)
    found += all_of(reader, ended=True)
    assert [json.loads(text) for text in found] == values


def test_value_is_returned_with_its_last_byte(reader: ValueReader) -> None:
    body = b'{"a":"}\\"]","b":[{}]}'
    for byte in body[:-1]:
        reader.feed(bytes([byte]))
        assert reader.take() is None
    reader.feed(body[-1:])
    assert reader.take() == body
    assert reader.take(ended=True) is None


def test_objects_need_no_space_between_them(reader: ValueReader) -> None:
    reader.feed(b'{"a":1}{"b":2}[3]"x"')
    assert all_of(reader) == ['{"a":1}', '{"b":2}', "[3]", '"x"']


def test_trailing_input_is_returned_as_value(reader: ValueReader) -> None:
    reader.feed(b'{} {"a":')
    assert all_of(reader) == ["{}"]
    assert all_of(reader, ended=True) == ['{"a":']


@pytest.mark.parametrize("junk", ["}", "]", "}{", ",", "x x"])
def test_junk_is_returned_immediately(reader: ValueReader, junk: str) -> None:
    reader.feed(junk.encode() + b" ")
    assert reader.take() is not None


def test_value_over_limit_is_rejected_before_its_end(reader: ValueReader) -> None:
    reader.feed(b'{"a":"' + b"x" * 90)
    assert reader.take() is None
    reader.feed(b"x" * 10)
    with pytest.raises(JsonError):
        reader.take()


def test_consumed_values_are_released(reader: ValueReader) -> None:
    for _ in range(1000):
        reader.feed(b'{"a":1} {"b"')
        assert reader.take() == b'{"a":1}'
        assert reader.take() is None
        reader.feed(b":2}")
        assert reader.take() == b'{"b":2}'
    assert reader.size <= 20
