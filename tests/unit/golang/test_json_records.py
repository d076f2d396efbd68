import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.errors import DecodeError
from kvorum.golang import json as gojson


def test_html_characters_are_escaped_as_in_go() -> None:
    assert gojson.dumps({"a": "<b> & \u2028"}) == b'{"a":"\\u003cb\\u003e \\u0026 \\u2028"}'


def test_other_characters_stay_as_they_are() -> None:
    assert gojson.dumps("käse/ \n") == '"käse/ \\n"'.encode()


def test_control_characters_are_escaped_by_number() -> None:
    """Python would write `\\b` and `\\f`, and the record would be another string of bytes."""
    assert gojson.dumps("\b\f") == b'"\\u0008\\u000c"'


def test_lone_surrogate_becomes_replacement_character() -> None:
    assert gojson.dumps("\udc80") == b'"\\ufffd"'


def test_largest_id_stays_exact() -> None:
    assert gojson.loads_object(b'{"id":18446744073709551615}', "x") == {"id": 2**64 - 1}


@given(st.dictionaries(st.text(st.characters(exclude_categories=["Cs"])), st.integers()))
def test_record_round_trips(value: dict[str, int]) -> None:
    assert json.loads(gojson.dumps(value)) == value


@pytest.mark.parametrize("data", [b"", b"{", b"[]", b"null", b"\xff", b"[" * 100_000])
def test_non_object_is_rejected_with_record_name(data: bytes) -> None:
    with pytest.raises(DecodeError, match="member record"):
        gojson.loads_object(data, "member record")
