"""Formatting of Kubernetes objects for `kvorum keys --kubernetes`."""

import json
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from kvorum.cli.kvorum.commands.keys.key_format import diff_lines
from kvorum.cli.kvorum.reporting import FORMS, report_progress
from kvorum.cli.kvorum.runner import client_flags
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.pflag import BOOL, STRING
from kvorum.cli.shared.stdio import escape
from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog.layout import format_time
from kvorum.ops.deploy.pods import as_yaml
from kvorum.ops.formats.exact_json import write_json
from kvorum.ops.keys.history import KeyHistory
from kvorum.ops.keys.kubernetes import (
    Hidden,
    decode,
    flatten,
    has_unknown_fields,
    is_secret,
    manifest_of,
    mappings,
    parse_object,
    to_serializable,
)
from kvorum.ops.keys.names import format_key
from kvorum.ops.keys.reader import Difference
from kvorum.ops.operation.errors import OperationError
from kvorum.proto.kv_pb2 import KeyValue

VALUE_CHARS: Final = 200

kubernetes_flag = flag("kubernetes", BOOL, False, "decode keys and values as Kubernetes objects")
show_secrets_flag = flag(
    "show-secrets", BOOL, False, "also show the data and annotations of Secrets"
)


def connection_flags_with_yaml[OwnerT: Callable[..., None]](owner: OwnerT) -> OwnerT:
    """Add `connection_flags`, with yaml as a further --output format."""
    text = "output: text, json; with --kubernetes also yaml, for `kubectl apply`"
    return flag("output", STRING, FORMS[0], text, choices=(*FORMS, "yaml"))(client_flags(owner))


def is_for_kubernetes(call: Context) -> bool:
    return any(map(call.flag_set.values.get, ("kubernetes", "namespace")))


def wants_yaml(call: Context) -> bool:
    if call.get_str("output") == "yaml" and not call.get_bool("kubernetes"):
        raise ConfigError("--output=yaml needs --kubernetes")
    return call.get_str("output") == "yaml"


class ObjectFormatter:
    """Formats objects. The data of Secrets is hidden without --show-secrets."""

    def __init__(self, call: Context) -> None:
        self.shows_secrets = bool(call.flag_set.values.get("show-secrets"))

    def difference(self, change: Difference) -> str:
        mark = "+" if change.before is None else "-" if change.after is None else "~"
        there = change.after or change.before
        assert there is not None
        head = f"{mark} {format_key(change.key)}  {_title(decode(there))}".rstrip()
        if change.before is None or change.after is None:
            return head
        return "\n".join([head, *self._changes(change.before, change.after)])

    def history(self, history: KeyHistory) -> str:
        """Format a key's versions: the first in full, the others as field diffs."""
        lines: list[str] = []
        before = None
        for kv in history.versions:
            head = f"revision {kv.mod_revision}"
            if time_ms := history.times.get(kv.mod_revision):
                head += f" at {format_time(time_ms)}"
            if not kv.version:
                lines.append(f"{head}: deleted")
                before = None
                continue
            lines.append(f"{head}, version {kv.version}: {_title(decode(kv))}")
            lines += self._changes(before, kv)
            before = kv
        return "\n".join(lines)

    def manifests(self, values: Iterable[KeyValue]) -> str:
        """Return the objects as YAML documents for `kubectl apply`, and report skipped ones.

        Raises:
            OperationError: all objects were skipped.
        """
        documents, skipped = [], 0
        for stored in values:
            title = f"{format_key(stored.key)}, revision {stored.mod_revision}"
            document = parse_object(stored.value)
            if document is None:
                problem = "it is encrypted, or not an object"
            elif has_unknown_fields(document):
                problem = "it has fields that this release of Kvorum does not know"
            elif is_secret(stored) and not self.shows_secrets:
                problem = "it is a Secret; see --show-secrets"
            else:
                documents.append(f"---\n# {title}\n{as_yaml(manifest_of(document))}")
                continue
            report_progress(f"skipped: {title}: {problem}")
            skipped += 1
        if skipped and not documents:
            raise OperationError("there is no object to print")
        return "".join(documents) or "# no objects"

    def document_of(self, kv: KeyValue | None) -> dict[str, object] | None:
        """Return a key's JSON form, with the decoded object in place of the value."""
        if kv is None:
            return None
        return {
            "key": format_key(kv.key),
            "object": to_serializable(decode(kv), secrets=self.shows_secrets),
            "create_revision": kv.create_revision,
            "mod_revision": kv.mod_revision,
            "version": kv.version,
            "lease": kv.lease,
        }

    def _changes(self, before: KeyValue | None, after: KeyValue) -> Iterator[str]:
        documents = [decode(kv) if kv else {} for kv in (before, after)]
        old_writers, new_writers = map(_pop_managed_fields, documents)
        if writers := {
            str(writer.get("manager")) for writer in new_writers if writer not in old_writers
        }:
            yield f"    written by {_one_line(', '.join(sorted(writers)))}"
        old, new = (flatten(document) if document else {} for document in documents)
        for path in {**old, **new}:
            one, other = old.get(path), new.get(path)
            if one == other and type(one) is type(other) and (path in old) == (path in new):
                continue
            texts = self._text(one), self._text(other)
            lines = diff_lines(*texts) if path in old and path in new else []
            if lines:
                yield f"    ~ {escape(path, keep='')}:"
                yield from (f"        {line}" for line in lines)
                continue
            for mark, there, text in (("-", path in old, texts[0]), ("+", path in new, texts[1])):
                if there:
                    yield f"    {mark} {escape(path, keep='')}: {_one_line(text)}"

    def _text(self, value: Any) -> str:
        """Format a field's value. A `Hidden` one is a Secret's, which its `repr` masks."""
        if isinstance(value, Hidden):
            return str(value.value) if self.shows_secrets else repr(value)
        return value if isinstance(value, str) else write_json(value)


def _pop_managed_fields(document: dict[str, Any]) -> list[dict[str, Any]]:
    """Remove and return managedFields, which are reordered on each write and would bury a diff."""
    metadata = document.get("metadata")
    return mappings(metadata.pop("managedFields", None) if isinstance(metadata, dict) else None)


def _title(document: dict[str, Any]) -> str:
    """Return the API version and kind, such as `v1 Pod`, or the encryption provider."""
    if "encrypted" in document:
        return _one_line(f"(encrypted: {document['encrypted']})")
    return _one_line(f"{document.get('apiVersion', '')} {document.get('kind', '')}".strip())


def _one_line(text: str) -> str:
    short = text if len(text) <= VALUE_CHARS else f"{text[:VALUE_CHARS]}… ({len(text)} characters)"
    return short if short.isprintable() else json.dumps(short, ensure_ascii=False)
