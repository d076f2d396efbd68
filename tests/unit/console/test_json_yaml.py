"""The YAML tab of a JSON value."""

import json
from random import Random

import yaml

from kvorum.console.json_yaml import json_as_yaml
from tests.support.seeds import seeds

PIECES = (*"ab /:#-|'\"\\\n\n\t\x85\u2028é😀", "no", "null", "1e3", "0x1", "~", "k" * 1100)


def random_value(rng: Random, depth: int) -> object:
    def text() -> str:
        return "".join(rng.choices(PIECES, k=rng.randrange(5)))

    children = [random_value(rng, depth - 1) for _ in range(rng.randrange(4) if depth else 0)]
    containers = children, {text(): child for child in children}
    return rng.choice([text(), text(), None, True, -7, 1.5, *containers, *containers])


def test_yaml_parses_to_the_same_value() -> None:
    for seed in seeds(200):
        value = [random_value(Random(seed), 3)]
        assert yaml.safe_load(json_as_yaml(json.dumps(value))) == value


def test_numbers_and_duplicate_names_are_kept() -> None:
    document = '{"a": 0.12345678901234567890123, "a": [1e999, {"b": -0, "c": "1"}]}'
    expected = 'a: 0.12345678901234567890123\na:\n- 1e999\n- b: -0\n  c: "1"\n'
    assert json_as_yaml(document) == expected
