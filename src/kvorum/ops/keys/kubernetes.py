"""Keys and values of Kubernetes, for people: which object it is, and what stands in it.

Every object tells its kind and its metadata. Of secrets and config maps the rest is known by name
too; of other kinds by the numbers of the fields, for their definitions fill megabytes.

Source: docs/facts/kubernetes.md, "Keys" and "Values".
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from kvorum.proto.kubernetes_pb2 import AnyObject, ConfigMap, Secret, Time, Unknown

PROTOBUF: Final = b"k8s\0"
ENCRYPTED: Final = b"k8s:enc:"
LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
DEPTH_MAX: Final = 50
"""So many messages in each other are looked into."""

_RENAMED: Final = {
    b"services/specs/": b"services/",
    b"services/endpoints/": b"endpoints/",
    b"minions/": b"nodes/",
    b"controllers/": b"replicationcontrollers/",
}
_KNOWN: Final[dict[tuple[str, str], type[Secret | ConfigMap]]] = {
    ("v1", "Secret"): Secret,
    ("v1", "ConfigMap"): ConfigMap,
}
_SECRET_FIELDS: Final = ("data", "stringData")


@dataclass(frozen=True, slots=True)
class Hidden:
    """A value that is only shown on request. Two of them can be compared."""

    value: Any

    def __repr__(self) -> str:
        return "(hidden)"


# Keys.


def object_folder(key: bytes, depth: int) -> bytes:
    """Resource and namespace of an object: `pods/default/`, `nodes/`, `crontabs.example.com/a/`.

    Args:
        key: with the API server's prefix.
        depth: 1: the resource alone, 0: with the object's name.

    Returns:
        Empty: the key is not one of Kubernetes.
    """
    _, _, path = key.removeprefix(b"/").partition(b"/")
    for begin, name in _RENAMED.items():
        if path.startswith(begin):
            path = name + path.removeprefix(begin)
            break
    parts = path.split(b"/")
    if b"." in parts[0] and len(parts) > 2:
        parts[:2] = [b"%b.%b" % (parts[1], parts[0])]
    if len(parts) < 2:
        return b""
    if depth == 0:
        return b"/".join(parts)
    return b"".join(b"%b/" % part for part in parts[:-1][:depth])


# Values.


def decode(value: bytes) -> dict[str, Any]:
    """What is known of a value. It may be shown as it is: what is secret is `Hidden`."""
    if value.startswith(PROTOBUF):
        try:
            return _decode_message(value.removeprefix(PROTOBUF))
        except DecodeError:
            return {"unreadable": f"{len(value)} bytes"}
    if value.startswith(ENCRYPTED):
        provider, version, key = (value.split(b":", 5) + [b""] * 3)[2:5]
        return {"encrypted": b" ".join((provider, version, key)).decode(errors="replace")}
    try:
        found = json.loads(value)
    except (ValueError, RecursionError):
        found = None
    if isinstance(found, dict):
        if _is_too_deep(found, DEPTH_MAX * 2):
            return {"unreadable": f"{len(value)} bytes"}
        return _without_secrets(found)
    return {"value": _text_or_size(value)}


def _is_too_deep(value: Any, depth: int) -> bool:
    """Whether the JSON parser took more nesting than the recursive functions here can."""
    if not isinstance(value, dict | list):
        return False
    children = value.values() if isinstance(value, dict) else value
    return depth == 0 or any(_is_too_deep(one, depth - 1) for one in children)


def _decode_message(data: bytes) -> dict[str, Any]:
    outer = Unknown.FromString(data)
    version, kind = outer.typeMeta.apiVersion, outer.typeMeta.kind
    known = _KNOWN.get((version, kind))
    document: dict[str, Any] = {"apiVersion": version, "kind": kind}
    document |= _named((known or AnyObject).FromString(outer.raw))
    if known is None:
        fields = _numbered(outer.raw, DEPTH_MAX) or {}
        fields.pop("1", None)
        document["fields"] = fields
    return _without_secrets(document)


def _without_secrets(document: dict[str, Any]) -> dict[str, Any]:
    """Hide the data of a secret, also where kubectl has left a copy of it."""
    metadata = document.get("metadata")
    if isinstance(metadata, dict) and isinstance(metadata.get("managedFields"), list):
        for entry in metadata["managedFields"]:
            if isinstance(entry, dict):
                entry.pop("fieldsV1", None)  # long, and of no use to a person
    if document.get("kind") != "Secret":
        return document
    for name in _SECRET_FIELDS:
        if isinstance(document.get(name), dict):
            document[name] = {key: Hidden(value) for key, value in document[name].items()}
    annotations = metadata.get("annotations") if isinstance(metadata, dict) else None
    if isinstance(annotations, dict) and LAST_APPLIED in annotations:
        annotations[LAST_APPLIED] = Hidden(annotations[LAST_APPLIED])
    return document


def _named(message: Message) -> dict[str, Any]:
    """The fields of a message that we know."""
    return {field.name: _plain(value) for field, value in message.ListFields()}


def _plain(value: Any) -> Any:
    if isinstance(value, Time):
        return _moment(value.seconds)
    if isinstance(value, Message):
        return _named(value)
    if isinstance(value, bytes):
        return _text_or_size(value)
    if isinstance(value, Mapping):
        return {key: _plain(one) for key, one in sorted(value.items())}
    return value if isinstance(value, str | int) else [_plain(one) for one in value]


def _moment(seconds: int) -> str:
    try:
        return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%SZ}"
    except (ValueError, OverflowError, OSError):
        return str(seconds)


def _numbered(data: bytes, depth: int) -> dict[str, Any] | None:
    """The fields of a message that we do not know, by their numbers; None: it is no message."""
    try:
        message = Empty.FromString(data)
    except DecodeError:
        return None
    found: dict[str, Any] = {}
    fields: Any = UnknownFieldSet(message)  # it can be iterated, which its types do not say
    for field in fields:
        found.setdefault(str(field.field_number), []).append(_guessed(field.data, depth))
    # Kubernetes writes down what is zero or empty, too.
    return {
        number: one[0] if len(one) == 1 else one
        for number, one in found.items()
        if one not in ([0], [""])
    }


def _guessed(data: Any, depth: int) -> Any:
    """A text, a message or other bytes: that is not told. Numbers are what they are."""
    if not isinstance(data, bytes):
        return data if isinstance(data, int) else "(a group)"
    text = _text_of(data)
    # Most messages begin with field 1, whose mark is a line break.
    if text is not None and (text.isprintable() or not text.startswith("\n")):
        return text
    inner = _numbered(data, depth - 1) if depth else None
    return _text_or_size(data) if inner is None else inner


def _text_of(data: bytes) -> str | None:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return text if text.replace("\n", "").replace("\t", "").isprintable() else None


def _text_or_size(data: bytes) -> str:
    text = _text_of(data)
    return f"({len(data)} bytes) {base64.b64encode(data).decode()}" if text is None else text


# Both ways to show it.


def facts_of(document: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Every value in a document with its path: `metadata.labels.app`, `fields.2.1`."""
    if isinstance(document, dict) and document:
        for name, one in document.items():
            yield from facts_of(one, f"{path}.{name}" if path else str(name))
    elif isinstance(document, list) and document:
        for number, one in enumerate(document):
            yield from facts_of(one, f"{path}[{number}]")
    else:
        yield path, document


def shown_document(document: Any, *, secrets: bool) -> Any:
    """A document as JSON takes it.

    Args:
        document: as `decode` gives it.
        secrets: show what is hidden.
    """
    if isinstance(document, Hidden):
        return document.value if secrets else repr(document)
    if isinstance(document, dict):
        return {name: shown_document(one, secrets=secrets) for name, one in document.items()}
    if isinstance(document, list):
        return [shown_document(one, secrets=secrets) for one in document]
    return document
