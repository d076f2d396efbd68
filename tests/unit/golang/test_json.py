import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.golang.json import encode, encode_string
from kvorum.proto import rpc_pb2
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.rpc_pb2 import (
    PutResponse,
    RangeResponse,
    ResponseHeader,
    ResponseOp,
    TxnResponse,
)


def test_fields_are_in_declaration_order_without_zeros() -> None:
    kv = KeyValue(lease=7, value=b"\xff", version=3, mod_revision=2, create_revision=1, key=b"k")
    response = RangeResponse(kvs=[kv], header=ResponseHeader(revision=9), count=1, more=True)
    assert encode(response) == (
        '{"header":{"revision":9},"kvs":[{"key":"aw==","create_revision":1,"mod_revision":2,'
        '"version":3,"value":"/w==","lease":7}],"more":true,"count":1}'
    )


def test_present_empty_message_is_written() -> None:
    assert encode(PutResponse(header=ResponseHeader())) == '{"header":{}}'
    assert encode(PutResponse()) == "{}"


def test_oneof_is_wrapped_in_its_own_field() -> None:
    response = TxnResponse(succeeded=True, responses=[ResponseOp(response_put=PutResponse())])
    assert encode(response) == ('{"succeeded":true,"responses":[{"Response":{"response_put":{}}}]}')


def test_enums_are_numbers() -> None:
    assert encode(Event(type=Event.DELETE)) == '{"type":1}'


def test_html_characters_are_escaped() -> None:
    assert encode_string("<a&b>\u2028") == r'"\u003ca\u0026b\u003e\u2028"'
    assert encode_string('"\\\n\r\t\b\x1f') == r'"\"\\\n\r\t\u0008\u001f"'
    assert encode_string("\x7fé") == '"\x7fé"'
    assert encode_string("\udcff") == '"\\ufffd"'


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, "null"),
        (True, "true"),
        (False, "false"),
        (-1, "-1"),
        ([], "[]"),
        ({}, "{}"),
        ([{"a": None}, b"\x00"], '[{"a":null},"AA=="]'),
    ],
)
def test_scalars_are_encoded_as_in_go(value: object, text: str) -> None:
    assert encode(value) == text


@given(st.text(st.characters(exclude_categories=["Cs"])))
def test_strings_round_trip(text: str) -> None:
    assert json.loads(encode_string(text)) == text


def test_responses_declare_their_fields_in_the_order_of_their_numbers() -> None:
    """Go writes fields as they are declared, and `encode` by number."""
    types = rpc_pb2.DESCRIPTOR.message_types_by_name
    remaining = [one for name, one in types.items() if name.endswith("Response")]
    checked = set()
    while remaining:
        message = remaining.pop()
        checked.add(message)
        numbers = [field.number for field in message.fields]
        assert numbers == sorted(numbers), message.name
        remaining += {field.message_type for field in message.fields} - checked - {None}
    assert KeyValue.DESCRIPTOR in checked
