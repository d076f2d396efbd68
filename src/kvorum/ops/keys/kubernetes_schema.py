"""Decodes the protobuf of built-in kinds into the fields that the API server shows as JSON.

The JSON file beside it is generated from Kubernetes' Go modules: no maintained Python package has
the field numbers. It maps each number to "NAME TYPE". The name `=` inlines the value into its
parent. `[]T` is a list, `{}T` a map, and `T?` is left out when it is zero: protobuf stores such
a zero although nobody has set it.

Source: docs/facts/kubernetes.md, "Values".
"""

import base64
import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from typing import Any, Final

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from kvorum.ops.formats.exact_json import read_json, write_json
from kvorum.proto.wire import to_signed

PATH: Final = Path(__file__).with_suffix(".json")
MAGIC: Final = b"k8s\0"  # begins every value in protobuf
UNKNOWN: Final = "fields"
"""Holds, by number, the fields of a message that the schema lacks."""
DEPTH_MAX: Final = 50

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_ONLY_METADATA: Final = {"1": "metadata meta.v1.ObjectMeta"}


class UnknownFields(dict[str, Any]):
    """Fields of a newer Kubernetes, or of a kind that is not built in."""


def decode_object(value: bytes) -> dict[str, Any]:
    """Decode a value that starts with `MAGIC`. Fields of type bytes stay bytes.

    Raises:
        ValueError: it is malformed.
    """
    try:
        envelope = last_fields(value.removeprefix(MAGIC))
        type_meta = last_fields(envelope.get(1, b""))
        version, kind = (_value("string", type_meta.get(number, b"")) for number in (1, 2))
        name = _schema()["kinds"].get(f"{version} {kind}")
        fields = _schema()["types"][name] if name else _ONLY_METADATA
        return {"apiVersion": version, "kind": kind, **_message(fields, envelope.get(2, b""))}
    except (DecodeError, TypeError, OverflowError, RecursionError) as error:
        raise ValueError(str(error)) from None


def to_json(document: dict[str, Any]) -> bytes:
    """Encode an object as JSON, with bytes in Base64."""
    return write_json(document, default=lambda data: base64.b64encode(data).decode()).encode()


@cache
def _schema() -> Any:
    return json.loads(PATH.read_bytes())


def _wire_fields(data: bytes) -> list[tuple[int, Any]]:
    fields: Any = UnknownFieldSet(Empty.FromString(data))  # iterable, which its types do not say
    return [(field.field_number, field.data) for field in fields]


def last_fields(data: bytes) -> dict[int, Any]:
    """Return a protobuf message's raw fields by number; of a repeated one, the last."""
    return dict(_wire_fields(data))


def _message(fields: dict[str, str], data: bytes) -> Any:
    document: dict[str, Any] = {}
    unknown = []
    for number, raw in _wire_fields(data):
        if str(number) not in fields:
            unknown.append((number, raw))
            continue
        name, kind = fields[str(number)].split()
        if kind.startswith("[]"):
            document.setdefault(name, []).append(_value(kind[2:], raw))
        elif kind.startswith("{}"):
            entry = last_fields(raw)
            key = _value("string", entry.get(1, b""))
            document.setdefault(name, {})[key] = _value(kind[2:], entry.get(2, b""))
        elif name == "=":
            document |= _value(kind, raw)
        elif raw or not kind.endswith("?"):
            value = _value(kind.rstrip("?"), raw)
            if value is not None:
                document[name] = value
    if fields.get("1", "").startswith("= []"):
        return document.get("=", [])
    if numbered := _numbered(unknown, DEPTH_MAX):
        document[UNKNOWN] = UnknownFields(numbered)
    return document


def _value(kind: str, raw: Any) -> Any:
    if isinstance(raw, int) and kind in ("int", "bool"):
        return to_signed(raw) if kind == "int" else bool(raw)
    if not isinstance(raw, bytes) or kind in ("int", "bool"):
        raise ValueError(f"wrong wire type for {kind}")
    if kind == "string":
        return raw.decode(errors="replace")
    if kind == "bytes":
        return raw
    if kind in SPECIAL_TYPES:
        return SPECIAL_TYPES[kind](last_fields(raw)) if raw else None
    return _message(_schema()["types"][kind], raw)


def _time(fields: dict[int, Any], precision: str) -> str:
    seconds, nanos = (_value("int", fields.get(number, 0)) for number in (1, 2))
    moment = _EPOCH + timedelta(seconds=seconds, microseconds=nanos // 1000)
    return moment.isoformat(timespec=precision).replace("+00:00", "Z")


def _int_or_string(fields: dict[int, Any]) -> Any:
    """Decode an IntOrString. Field 1 is nonzero for a string, 2 is the int, 3 the string."""
    return (
        _value("string", fields.get(3, b"")) if fields.get(1) else _value("int", fields.get(2, 0))
    )


def _embedded(fields: dict[int, Any]) -> Any:
    raw = _value("bytes", fields.get(1, b""))  # a whole object, in protobuf or in JSON
    return decode_object(raw) if raw.startswith(MAGIC) else read_json(raw or b"null")


SPECIAL_TYPES: Final[dict[str, Callable[[dict[int, Any]], Any]]] = {
    "intstr.IntOrString": _int_or_string,
    "meta.v1.FieldsV1": _embedded,
    "meta.v1.MicroTime": lambda fields: _time(fields, "microseconds"),
    "meta.v1.Time": lambda fields: _time(fields, "seconds"),
    "resource.Quantity": lambda fields: _value("string", fields.get(1, b"0")),
    "runtime.RawExtension": _embedded,
}
"""Messages that Go's types write as something other than a JSON object of their fields."""


def _numbered(fields: list[tuple[int, Any]], depth: int) -> dict[str, Any]:
    values: dict[str, list[Any]] = {}
    for number, raw in fields:
        values.setdefault(str(number), []).append(_guess(raw, depth))
    return {
        number: items[0] if len(items) == 1 else items
        for number, items in values.items()
        if items not in ([0], [""])
    }


def _guess(raw: Any, depth: int) -> Any:
    """Guess a field's type: the wire format does not distinguish strings, messages and bytes."""
    if not isinstance(raw, bytes):
        return raw if isinstance(raw, int) else "(a group)"
    text = as_text(raw)
    # Most messages begin with field 1, whose tag is a line break.
    if text is not None and (text.isprintable() or not text.startswith("\n")):
        return text
    try:
        return _numbered(_wire_fields(raw), depth - 1) if depth else raw
    except DecodeError:
        return raw


def as_text(data: bytes) -> str | None:
    """Return bytes as a string if they are printable lines."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return text if text.replace("\n", "").replace("\t", "").isprintable() else None
