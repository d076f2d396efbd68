import json
import re

import pytest

from kvorum.errors import ConfigError
from kvorum.ops.keys.export_file import format_entry, parse_export
from tests.support.cases import for_each

PAIRS = {"/größe".encode(): "eins\r\nzwei \U0001f600".encode(), b"/\xff": b"\x80", b"/empty": b""}
TEXT = "[\n" + ",\n".join(format_entry(*pair) for pair in PAIRS.items()) + "\n]\n"


def test_only_bytes_that_are_not_text_become_base64():
    assert TEXT.splitlines()[1:3] == [
        '{"key": "/größe", "value": "eins\\r\\nzwei \U0001f600"},',
        '{"key_base64": "L/8=", "value_base64": "gA=="},',
    ]


@for_each(
    "content",
    [
        TEXT.encode(),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.replace("\n", "\r\n").encode("utf-16"),
        TEXT.encode("utf-16-be"),
        json.dumps(json.loads(TEXT)[::-1], indent=2, sort_keys=True).encode(),
    ],
)
def test_file_that_was_saved_again_reads_the_same(content):
    assert parse_export(content, "file") == PAIRS


@for_each(
    ("content", "message"),
    [
        (b"", "line 1, column 1: invalid JSON"),
        (TEXT.encode()[:-3], "line 4, column"),
        (b'[\n{"key": "/gr\xf6\xdfe", "value": ""}]', "line 2: not UTF-8"),
        (b'{"/a": "1"}', "expected a list"),
        (b"[" * 100_000, "expected a list"),
        (b'[{"key": "a", "value": ""}, []]', "entry 2, after the key a: expected an object"),
        (b'[{"key": "", "value": ""}]', "entry 1: the key is empty"),
        (b'[{"key": "a"}]', 'key a: expected an object with one field "value"'),
        (b'[{"key": "a", "value": "", "value": ""}]', "key a: expected an object with one field"),
        (b'[{"key": "a", "value": 1%s}]' % (b"0" * 5000), 'key a: "value" must be a string'),
        (b'[{"key": "a", "value": "\\ud800"}]', 'key a: "value" is not Unicode'),
        (b'[{"key": "a", "value_base64": "a b="}]', 'key a: "value_base64" is not Base64'),
        (b'[{"key": "a", "value": "", "lease": 1}]', 'key a: unknown field "lease"'),
        (
            b'[{"key": "a", "value": ""}, {"key_base64": "YQ==", "value": ""}]',
            "key a: it is in the file twice",
        ),
    ],
)
def test_invalid_file_is_rejected_with_its_line_or_key(content, message):
    with pytest.raises(ConfigError, match=f"^file: {re.escape(message)}"):
        parse_export(content, "file")
