"""Objects of Kubernetes as `kvorum keys --kubernetes` prints them."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any, Final

from kvorum.cli.kvorum.commands.keys.key_format import line_changes, shown
from kvorum.cli.kvorum.runner import FORMS, OwnerT, connection_flags, say
from kvorum.cli.shared.cobra import Call, flag
from kvorum.cli.shared.pflag import BOOL, STRING
from kvorum.cli.shared.stdio import escape
from kvorum.errors import ConfigError
from kvorum.ops.deploy.pods import as_yaml
from kvorum.ops.errors import OperationError
from kvorum.ops.keys.history import History
from kvorum.ops.keys.kubernetes import (
    Hidden,
    decode,
    facts_of,
    has_unknown_fields,
    manifest_of,
    parse_object,
    shown_document,
)
from kvorum.ops.keys.reader import Difference
from kvorum.proto.kv_pb2 import KeyValue

VALUE_CHARS: Final = 200

kubernetes_flag = flag("kubernetes", BOOL, False, "the keys are objects of Kubernetes: name them")
show_secrets_flag = flag(
    "show-secrets", BOOL, False, "with --kubernetes: show the data of secrets too"
)


def connection_flags_with_yaml(owner: OwnerT) -> OwnerT:
    """Decorator: `connection_flags`, whose --output may be yaml too."""
    flags = vars(connection_flags(owner))["flags"]
    flags[:] = [one for one in flags if one.name != "output"]
    text = "output: text, json; with --kubernetes also yaml, for `kubectl apply`"
    return flag("output", STRING, FORMS[0], text, choices=(*FORMS, "yaml"))(owner)


def wants_yaml(call: Call) -> bool:
    if call.text("output") == "yaml" and not call.on("kubernetes"):
        raise ConfigError("--output=yaml needs --kubernetes")
    return call.text("output") == "yaml"


class ObjectText:
    """Prints objects; `secrets`: also the data of secrets."""

    def __init__(self, call: Call) -> None:
        self._secrets = call.on("show-secrets")

    def difference(self, one: Difference) -> str:
        """A key that is not the same any more: what has come, gone and changed in it."""
        mark = "+" if one.before is None else "-" if one.after is None else "~"
        there = one.after or one.before
        assert there is not None
        head = f"{mark} {shown(one.key)}  {_title(decode(there.value))}".rstrip()
        if one.before is None or one.after is None:
            return head
        return "\n".join([head, *self._changes(one.before.value, one.after.value)])

    def history(self, found: History) -> str:
        """The versions of a key: the first as it was, the others as what has changed."""
        lines: list[str] = []
        before = b""
        for one in found.versions:
            head = f"revision {one.mod_revision}"
            if not one.version:
                lines.append(f"{head}: deleted")
                before = b""
                continue
            lines.append(f"{head}, version {one.version}: {_title(decode(one.value))}")
            lines += self._changes(before, one.value)
            before = one.value
        return "\n".join(lines)

    def manifests(self, values: Iterable[KeyValue]) -> str:
        """Objects as YAML documents for `kubectl apply`. What is left out is reported.

        Raises:
            OperationError: all are left out.
        """
        documents, left_out = [], 0
        for stored in values:
            title = f"{shown(stored.key)}, revision {stored.mod_revision}"
            document = parse_object(stored.value)
            if document is None:
                problem = "it is encrypted, or no object"
            elif has_unknown_fields(document):
                problem = "it has fields that this release of Kvorum does not know"
            elif document["kind"] == "Secret" and not self._secrets:
                problem = "it is a secret; see --show-secrets"
            else:
                documents.append(f"---\n# {title}\n{as_yaml(manifest_of(document))}")
                continue
            say(f"left out: {title}: {problem}")
            left_out += 1
        if left_out and not documents:
            raise OperationError("there is no object to print")
        return "".join(documents) or "# no objects"

    def document_of(self, one: KeyValue | None) -> dict[str, object] | None:
        """A key for a program, with the object in place of the bytes."""
        if one is None:
            return None
        return {
            "key": shown(one.key),
            "object": shown_document(decode(one.value), secrets=self._secrets),
            "create_revision": one.create_revision,
            "mod_revision": one.mod_revision,
            "version": one.version,
            "lease": one.lease,
        }

    def _changes(self, before: bytes, after: bytes) -> Iterator[str]:
        documents = decode(before) if before else {}, decode(after)
        old_writers, new_writers = map(_pop_managed_fields, documents)
        if writers := {str(one.get("manager")) for one in new_writers if one not in old_writers}:
            yield f"    written by {_one_line(', '.join(sorted(writers)))}"
        old, new = (dict(facts_of(document)) if document else {} for document in documents)
        for path in {**old, **new}:
            one, other = old.get(path), new.get(path)
            if one == other and (path in old) == (path in new):
                continue
            texts = self._text(one), self._text(other)
            lines = line_changes(*texts) if path in old and path in new else []
            if lines:
                yield f"    ~ {escape(path, keep='')}:"
                yield from (f"        {line}" for line in lines)
                continue
            for mark, there, text in (("-", path in old, texts[0]), ("+", path in new, texts[1])):
                if there:
                    yield f"    {mark} {escape(path, keep='')}: {_one_line(text)}"

    def _text(self, value: Any) -> str:
        if isinstance(value, Hidden):
            return str(value.value) if self._secrets else repr(value)
        return value if isinstance(value, str) else json.dumps(value)


def _pop_managed_fields(document: dict[str, Any]) -> list[dict[str, Any]]:
    """The entries change places at each write, and would bury the real differences."""
    metadata = document.get("metadata")
    entries = metadata.pop("managedFields", None) if isinstance(metadata, dict) else None
    return [one for one in entries if isinstance(one, dict)] if isinstance(entries, list) else []


def _title(document: dict[str, Any]) -> str:
    """`v1 Pod`, or why that is not known."""
    if "encrypted" in document:
        return _one_line(f"(encrypted: {document['encrypted']})")
    return _one_line(f"{document.get('apiVersion', '')} {document.get('kind', '')}".strip())


def _one_line(text: str) -> str:
    short = text if len(text) <= VALUE_CHARS else f"{text[:VALUE_CHARS]}… ({len(text)} characters)"
    return short if short.isprintable() else json.dumps(short, ensure_ascii=False)
