"""Parses YAML as etcd does: with go-yaml v2's rules, converted to JSON types.

go-yaml's parser is a port of libyaml, so libyaml parses here too. The document is built from its
events where go-yaml differs from PyYAML: plain scalar types, merges, unknown tags, and reading only
the first document.

Source: sigs.k8s.io/yaml 1.4.0; checked against etcd 3.6.
"""

from __future__ import annotations

import base64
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
_UNFINISHED: Final = object()


def load_yaml(content: bytes) -> Any:
    """Return the first document as JSON types, or None if there is none.

    Args:
        content: UTF-8, or UTF-16 with a byte order mark.

    Raises:
        ConfigError: With the text of Go's decoder.
    """
    try:
        events = yaml.parse(content, _PARSER)
        first = next((event for event in events if isinstance(event, yaml.NodeEvent)), None)
        if first is None:
            return None
        document = _Builder(events).build(first)
        next(events)  # the document end event
    except yaml.MarkedYAMLError as error:
        raise _error(_with_line(error)) from None
    except yaml.reader.ReaderError as error:
        raise _error(error.reason) from None
    except (yaml.YAMLError, UnicodeError) as error:
        raise _error(str(error)) from None
    except RecursionError:
        raise _error("nested too deeply") from None
    return document


class _Builder:
    """Builds values from events. Aliases share their anchor's value; only a merge copies."""

    def __init__(self, events: Iterator[yaml.Event]) -> None:
        self._events = events
        self._anchors: dict[str | None, Any] = {}

    def build(self, event: Any) -> Any:
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise _error(f"unknown anchor '{event.anchor}' referenced")
            if self._anchors[event.anchor] is _UNFINISHED:
                raise _error(f"anchor '{event.anchor}' value contains itself")
            return self._anchors[event.anchor]
        self._anchors[event.anchor] = _UNFINISHED
        if isinstance(event, yaml.ScalarEvent):
            value = _scalar(event)
            if isinstance(value, float) and not math.isfinite(value):
                problem = f"json: unsupported value: {event.value}"
                raise ConfigError(f"error converting YAML to JSON: {problem}")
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
            if is_merge and (event.implicit[0] or event.tag == f"{_TAG}merge"):
                # Unlike in PyYAML, a merge overrides the keys above it.
                for merged in reversed(value) if isinstance(value, list) else [value]:
                    if not isinstance(merged, dict):
                        raise _error("map merge requires map or sequence of maps as the value")
                    mapping.update(merged)
            elif key is None or isinstance(key, list | dict):
                raise _error(f"line {event.start_mark.line + 1}: invalid map key")
            else:
                mapping[key if isinstance(key, str) else str(key).lower()] = value
        return mapping


def _scalar(event: yaml.ScalarEvent) -> Any:
    text: str = event.value
    if event.tag is None:
        return _resolve(text) if event.implicit[0] else text
    wanted = event.tag.removeprefix(_TAG) if event.tag.startswith(_TAG) else ""
    if wanted == "binary":
        try:
            return base64.b64decode(re.sub("[\r\n]", "", text), validate=True).decode()
        except ValueError:
            raise _error("!!binary value contains invalid base64 data") from None
    if wanted not in {"bool", "int", "float", "null"}:
        return text
    value = _resolve(text)
    found = _TAG_OF[type(value)]
    if (wanted, found) == ("float", "int"):
        return float(value)
    if wanted != found:
        raise _error(f"cannot decode !!{found} `{text}` as a !!{wanted}")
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
            return parse(digits, 0, 64)
    if _FLOAT.fullmatch(digits) and math.isfinite(number := float(digits)):
        return number
    return text


def _with_line(error: yaml.MarkedYAMLError) -> str:
    """Format an error with Go's line number, which is omitted for the first line."""
    for mark in (error.problem_mark, error.context_mark):
        if mark is not None and mark.line:
            line = mark.line + isinstance(error, yaml.scanner.ScannerError)
            return f"line {line}: {error.problem}"
    return str(error.problem)


def _error(problem: str) -> ConfigError:
    return ConfigError(f"error converting YAML to JSON: yaml: {problem}")
