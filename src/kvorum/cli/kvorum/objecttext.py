"""Objects of Kubernetes as `kvorum keys --kubernetes` prints them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final

from kvorum.cli.kvorum.keytext import line_changes, shown
from kvorum.cli.shared.cobra import Call, flag
from kvorum.cli.shared.pflag import BOOL
from kvorum.cli.shared.stdio import escape
from kvorum.ops.keys.history import History
from kvorum.ops.keys.kubernetes import Hidden, decode, facts_of, shown_document
from kvorum.ops.keys.reading import Difference
from kvorum.proto.kv_pb2 import KeyValue

VALUE_CHARS: Final = 200

kubernetes_flag = flag("kubernetes", BOOL, False, "the keys are objects of Kubernetes: name them")
show_secrets_flag = flag(
    "show-secrets", BOOL, False, "with --kubernetes: show the data of secrets too"
)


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
        old = dict(facts_of(decode(before))) if before else {}
        new = dict(facts_of(decode(after)))
        for path in {**old, **new}:
            one, other = old.get(path), new.get(path)
            if one == other:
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


def _title(document: dict[str, Any]) -> str:
    """`v1 Pod`, or why that is not known."""
    if "encrypted" in document:
        return _one_line(f"(encrypted: {document['encrypted']})")
    return _one_line(f"{document.get('apiVersion', '')} {document.get('kind', '')}".strip())


def _one_line(text: str) -> str:
    short = text if len(text) <= VALUE_CHARS else f"{text[:VALUE_CHARS]}… ({len(text)} characters)"
    return short if short.isprintable() else json.dumps(short, ensure_ascii=False)
