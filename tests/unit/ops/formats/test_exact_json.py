"""JSON that keeps its numbers and names, also as a Kubernetes object."""

import pytest

from kvorum.ops.deploy.pods import as_yaml
from kvorum.ops.formats.exact_json import read_json, write_json
from kvorum.ops.keys.kubernetes import decode, flatten, manifest_of, parse_object, to_serializable
from kvorum.proto.kv_pb2 import KeyValue

HEAD = '"apiVersion": "v1", "kind": '
NUMBERS = "19.90", "9007199254740993.0", "1e3", "1e+16", "-0", "0.1", "7", "1" * 5000, "1E400"


@pytest.mark.parametrize("number", NUMBERS, ids=lambda number: number[:20])
def test_number_is_written_as_it_was_read(number: str) -> None:
    text = f'{{{HEAD}"Order", "metadata": {{}}, "n": {number}, "n": [{number}], "n": "{number}"}}'
    assert write_json(read_json(text)) == text
    shown = to_serializable(decode(KeyValue(value=text.encode())), secrets=False)
    assert write_json(shown) == text
    assert f"\nn: {number}\n" in as_yaml(manifest_of(parse_object(text.encode()))).replace("'", "")


def test_lookup_finds_the_last_of_a_name_and_every_leaf_is_listed() -> None:
    document = read_json('{"a": 1, "a": 2, "b.c": 3, "b": {"c": 4}}')
    assert document["a"] == 2
    assert list(flatten(document).values()) == [1, 2, 3, 4]


def test_repeated_names_reveal_nothing_of_a_secret() -> None:
    metadata = '"metadata": {"annotations": {"a": "hunter2"}, "annotations": {}}'
    text = f'{{{HEAD}"Secret", {metadata}, {metadata}, "data": {{"a": "hunter2"}}, "data": {{}}}}'
    assert "hunter2" not in write_json(
        to_serializable(decode(KeyValue(value=text.encode())), secrets=False)
    )


@pytest.mark.parametrize("pair", [("0.0", "-0.0"), ("0", "-0"), ("1.5", "1.50")])
def test_numbers_that_are_written_differently_differ(pair: tuple[str, str]) -> None:
    assert read_json(pair[0]) != read_json(pair[1])
