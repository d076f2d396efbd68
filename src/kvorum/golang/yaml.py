r"""Parses YAML as etcd and Kubernetes do: with go-yaml v2's rules, converted to JSON types.

go-yaml's parser is a port of libyaml, so libyaml parses here too. The document is built from its
events where go-yaml differs from PyYAML: plain scalar types, merges, unknown tags, and reading only
the first document. Rare syntax that only go-yaml accepts remains an error, such as the escape `\'`.

Source: sigs.k8s.io/yaml 1.4.0; checked against etcd 3.6.
"""

import base64
import io
import math
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import yaml

from kvorum.errors import ConfigError
from kvorum.golang.values import GoParseError, parse_int, parse_uint

_PARSER: Final = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_TAG: Final = "tag:yaml.org,2002:"
_TAG_OF: Final = {bool: "bool", int: "int", float: "float", str: "str", type(None): "null"}
_FLOAT: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_WORDS: Final[dict[str, Any]] = {
    spelling: value
    for value, words in (
        (True, ("y", "yes", "true", "on")),
        (False, ("n", "no", "false", "off")),
        (None, ("", "~", "null")),
        (math.inf, (".inf", "+.inf")),
        (-math.inf, ("-.inf",)),
    )
    for word in words
    for spelling in (word, word.title(), word.upper())
} | dict.fromkeys((".nan", ".NaN", ".NAN"), math.nan)
_UNFINISHED = sentinel("_UNFINISHED")
_INVALID_MERGE: Final = "map merge requires map or sequence of maps as the value"
_READ_BYTES: Final = 512
"""The size of go-yaml's input buffer."""
MERGED_KEYS_MAX: Final = 400_000
"""The keys that all merges of a document may copy. go-yaml has a limit of that order."""


class YamlError(ConfigError):
    """Its text is that of Go's decoder, in which the line is often missing or off by one."""

    located: str
    """`line N: PROBLEM`, for Kvorum's own messages."""


class _Input(io.BytesIO):
    """Reads no further ahead than Go, which so overlooks invalid bytes after the first document."""

    def read(self, _size: int | None = None, /) -> bytes:
        return super().read(_READ_BYTES)


def load_yaml(content: bytes) -> Any:
    """Return the first document as JSON types, or None if there is none.

    `content` is UTF-8, or UTF-16 with a byte order mark.

    Raises:
        YamlError: it is not valid.
    """
    builder = _Builder(yaml.parse(_Input(content), _PARSER))
    try:
        return builder.build_document()
    except yaml.MarkedYAMLError as error:
        raise _syntax_error(error) from None
    except yaml.reader.ReaderError as error:
        raise _error(error.reason, content.count(b"\n", 0, error.position) + 1) from None
    except (yaml.YAMLError, UnicodeError) as error:
        raise _error(str(error), builder.line) from None
    except RecursionError:
        raise _error("nested too deeply", builder.line) from None


class _Builder:
    """Builds values from events. Aliases share their anchor's value; only a merge copies."""

    def __init__(self, events: Iterator[yaml.Event]) -> None:
        self._events = events
        self._anchors: dict[str | None, Any] = {}
        self._merged_count = 0
        self.line = 1
        """Where the latest value starts."""

    def build_document(self) -> Any:
        for event in self._events:
            if isinstance(event, yaml.NodeEvent):
                document = self.build(event)
                next(self._events)  # the document end event
                return document
        return None

    def build(self, event: Any) -> Any:
        self.line = event.start_mark.line + 1
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise yaml.YAMLError(f"unknown anchor '{event.anchor}' referenced")
            if self._anchors[event.anchor] is _UNFINISHED:
                raise yaml.YAMLError(f"anchor '{event.anchor}' value contains itself")
            return self._anchors[event.anchor]
        self._anchors[event.anchor] = _UNFINISHED
        if isinstance(event, yaml.ScalarEvent):
            value = _scalar(event)
            if isinstance(value, float) and not math.isfinite(value):
                problem = f"json: unsupported value: {event.value}"
                raise _error(problem, self.line, prefix="")
        elif isinstance(event, yaml.SequenceStartEvent):
            value = [self.build(item) for item in self._children()]
        else:
            value = self._mapping()
        self._anchors[event.anchor] = value
        return value

    def _children(self) -> Iterator[Any]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield event

    def _mapping(self) -> dict[str, Any]:
        mapping: dict[str, Any] = {}
        for event in self._children():
            key, value = self.build(event), self.build(next(self._events))
            is_merge = key == "<<" and isinstance(event, yaml.ScalarEvent)
            if is_merge and (event.implicit[0] or event.tag == f"{_TAG}merge"):  # [0]: unquoted
                # Unlike in PyYAML, a merge overrides the keys above it.
                for merged in reversed(value) if isinstance(value, list) else [value]:
                    if not isinstance(merged, dict):
                        raise yaml.YAMLError(_INVALID_MERGE)
                    self._merged_count += len(merged)
                    if self._merged_count > MERGED_KEYS_MAX:
                        raise yaml.YAMLError("document contains excessive aliasing")
                    mapping.update(merged)
            elif key is None or isinstance(key, list | dict):
                line = event.start_mark.line + 1
                raise _error("invalid map key", line, prefix=f"yaml: line {line}: ")
            else:
                mapping[key if isinstance(key, str) else str(key).lower()] = value
        return mapping


def _scalar(event: yaml.ScalarEvent) -> Any:
    text: str = event.value
    if event.tag is None:
        return _resolve(text) if event.implicit[0] else text  # only an unquoted one has a type
    wanted = event.tag.removeprefix(_TAG) if event.tag.startswith(_TAG) else ""
    if wanted == "binary":
        try:
            data = base64.b64decode(re.sub("[\r\n]", "", text), validate=True)
        except ValueError:
            raise yaml.YAMLError("!!binary value contains invalid base64 data") from None
        return data.decode(errors="replace")
    if wanted not in {"bool", "int", "float", "null"}:
        return text
    value = _resolve(text)
    found = _TAG_OF[type(value)]
    if (wanted, found) == ("float", "int"):
        return float(value)
    if wanted != found:
        raise yaml.YAMLError(f"cannot decode !!{found} `{text}` as a !!{wanted}")
    return value


def _resolve(text: str) -> Any:
    """Resolve a plain scalar. `12:30` and dates are strings; `1e3` and `0o17` are numbers."""
    if text in _WORDS:
        return _WORDS[text]
    if text[0] not in "+-.0123456789":
        return text
    digits = text if text[0] == "." else text.replace("_", "")
    for parse in (parse_int, parse_uint):
        with suppress(GoParseError):
            return parse(digits, 0, 64)  # base 0 takes Go's prefixes; 64 bits
    if _FLOAT.fullmatch(digits) and math.isfinite(number := float(digits)):
        return number
    return text


def _syntax_error(error: yaml.MarkedYAMLError) -> YamlError:
    """Return the error with Go's line number, which is omitted for the first line."""
    for mark in (error.problem_mark, error.context_mark):
        if mark is not None and mark.line:
            go_line = mark.line + isinstance(error, yaml.scanner.ScannerError)
            return _error(str(error.problem), mark.line + 1, prefix=f"yaml: line {go_line}: ")
    return _error(str(error.problem), 1)


def _error(problem: str, line: int, prefix: str = "yaml: ") -> YamlError:
    error = YamlError(f"error converting YAML to JSON: {prefix}{problem}")
    error.located = f"line {line}: {problem}"
    return error
