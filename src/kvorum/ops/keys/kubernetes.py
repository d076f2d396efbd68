"""Decoding of Kubernetes keys and values: which object a key is, and what it contains.

Source: docs/facts/kubernetes.md, "Keys", "Values" and "Deletion".
"""

import base64
import copy
import re
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final

from kvorum.ops.formats.exact_json import as_dict, read_json
from kvorum.ops.keys.kubernetes_schema import (
    MAGIC,
    UNKNOWN,
    UnknownFields,
    as_text,
    decode_object,
    to_json,
)
from kvorum.ops.operation.output import pluralize
from kvorum.proto.kv_pb2 import KeyValue

ENCRYPTED: Final = b"k8s:enc:"
CBOR: Final = b"\xd9\xd9\xf7"
NAMESPACES: Final = b"namespaces/"
DEFINITIONS: Final = b"apiextensions.k8s.io/customresourcedefinitions/"
SERVICES: Final = b"services/specs/"
LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
DEPTH_MAX: Final = 100
"""The deepest nesting of an object: the functions here are recursive."""

_RENAMED: Final = {
    b"services/specs/": b"services/",
    b"services/endpoints/": b"endpoints/",
    b"minions/": b"nodes/",
    b"controllers/": b"replicationcontrollers/",
}
_SET_BY_SERVER: Final = (
    "creationTimestamp",
    "generation",
    "managedFields",
    "resourceVersion",
    "selfLink",
    "uid",
)
_DELETION_FINALIZERS: Final = (
    "foregroundDeletion",
    "orphan",
    "customresourcecleanup.apiextensions.k8s.io",
)
_NOT_SERVED: Final = ("apiextensions.k8s.io/v1beta1", "apiregistration.k8s.io/v1beta1")
"""The API server stores these versions, and accepts only v1."""
_JOB_UID_LABELS: Final = ("controller-uid", "batch.kubernetes.io/controller-uid")
_SHOWN_OF_SECRET: Final = ("apiVersion", "kind", "metadata", "type", "immutable")
_SECRET_KIND: Final = re.compile(rb'"kind"\s*:\s*"Secret"')
_BUILT_IN_GROUPS: Final = (b".apiextensions.k8s.io", b".apiregistration.k8s.io")

known_roots: ContextVar[tuple[bytes, ...]] = ContextVar(
    "known_roots", default=(b"/kubernetes.io/", b"/registry/")
)
"""The API servers' prefixes, the longest first. `learn_roots` adds those of a task's cluster."""


@dataclass(frozen=True, slots=True)
class Hidden:
    """A secret value that is shown only on request, but can still be compared."""

    value: Any

    def __repr__(self) -> str:
        return "(hidden)"


# Keys.


def root_of(key: bytes) -> bytes:
    """Return the API server's `--etcd-prefix`, with a trailing slash."""
    return next(filter(key.startswith, known_roots.get()), key[: key.find(b"/", 1) + 1])


def object_prefix(key: bytes, depth: int) -> bytes:
    """Return an object's resource and namespace, such as `pods/default/` or `nodes/`.

    A custom resource gives `crontabs.example.com/a/`. The result is empty for a non-Kubernetes key.
    With `depth` 1 it has only the resource, and with 0 also the object's name.
    """
    path = key.removeprefix(root_of(key))
    for begin, name in _RENAMED.items():
        if path.startswith(begin):
            path = name + path.removeprefix(begin)
            break
    parts = path.split(b"/")
    if b"." in parts[0] and len(parts) > 2:
        parts[:2] = [b"%b.%b" % (parts[1], parts[0])]
    if len(parts) < 2 or not parts[0]:
        return b""
    if depth == 0:
        return b"/".join(parts)
    return b"".join(b"%b/" % part for part in parts[:-1][:depth])


def split_key(key: bytes) -> tuple[bytes, bytes, bytes]:
    """Return an object's resource, namespace and name."""
    resource, *names = object_prefix(key, depth=0).split(b"/", 2)
    return resource, b"".join(names[:-1]), b"".join(names[-1:])


def may_be_parent(key: bytes) -> bool:
    """Return whether it is a Namespace or a definition, whose deletion deletes its contents."""
    return key.startswith((NAMESPACES, DEFINITIONS), len(root_of(key)))


def parent_keys(key: bytes) -> list[bytes]:
    """Return the keys of an object's namespace and CRD. This works for encrypted objects too."""
    resource, namespace, _ = split_key(key)
    parents = [NAMESPACES + namespace] if namespace else []
    if b"." in resource and not resource.endswith(_BUILT_IN_GROUPS):
        parents.append(DEFINITIONS + resource)
    return [root_of(key) + parent for parent in parents]


def may_be_owner(key: bytes, owner: dict[str, Any], dependent: bytes) -> bool:
    """Return whether a reference may mean a key whose UID cannot be read."""
    resource, namespace, name = (part.decode(errors="replace") for part in split_key(key))
    is_kind = resource.startswith(str(owner.get("kind")).lower().removesuffix("y"))
    is_near = namespace.encode() in {b"", split_key(dependent)[1]}
    return is_kind and is_near and name == owner.get("name")


# Values.


def is_object(kv: KeyValue) -> bool:
    """Return whether an API server has stored this value. Applications store manifests too."""
    if kv.value.startswith((MAGIC, ENCRYPTED)):
        return True
    is_placed = kv.key.startswith(known_roots.get())
    return is_placed and (kv.value.startswith(CBOR) or parse_object(kv.value) is not None)


def is_secret(kv: KeyValue) -> bool:
    """Return whether to hide a value: it is a Secret, may be a damaged one, or lies among them."""
    value = kv.value
    if not value or value.startswith(ENCRYPTED):
        return False
    places = tuple(root + b"secrets/" for root in known_roots.get())
    if kv.key.startswith(places) or b"/registry/secrets/" in kv.key:
        return True
    if b"Secret" not in value:
        return False
    if (document := _parse(value)) is not None:
        return _is_manifest(document) and document["kind"] == "Secret"
    return value.startswith(MAGIC) or (value.startswith(b"{") and bool(_SECRET_KIND.search(value)))


def parse_object(value: bytes) -> dict[str, Any] | None:
    """Return the object in a value, secrets included; None if it is encrypted or not an object."""
    document = _parse(value)
    return document if document and _is_manifest(document) else None


def _is_manifest(document: dict[str, Any]) -> bool:
    return document.keys() >= {"apiVersion", "kind"} and isinstance(document.get("metadata"), dict)


def decode(kv: KeyValue) -> dict[str, Any]:
    """Decode a value for display, with secrets in `Hidden`."""
    value, is_hidden = kv.value, is_secret(kv)
    if (document := _parse(value)) is not None:
        return _for_display(_bytes_as_text(document), is_hidden)
    if value.startswith(ENCRYPTED):
        provider, version, key = (value.split(b":", 5) + [b""] * 3)[2:5]
        return {"encrypted": b" ".join((provider, version, key)).decode(errors="replace")}
    if value.startswith((MAGIC, b"{")):
        return {"unreadable": pluralize(len(value), "byte")}
    return {"value": Hidden(_bytes_as_text(value)) if is_hidden else _bytes_as_text(value)}


def _parse(value: bytes) -> dict[str, Any] | None:
    """Decode Kubernetes' protobuf, which begins with `MAGIC`, or JSON. None if it is no mapping."""
    try:
        document = decode_object(value) if value.startswith(MAGIC) else read_json(value)
    except ValueError, RecursionError:
        return None
    return (
        document if isinstance(document, dict) and not _is_too_deep(document, DEPTH_MAX) else None
    )


def _is_too_deep(value: Any, depth: int) -> bool:
    if not isinstance(value, dict | list):
        return False
    children = value.values() if isinstance(value, dict) else value
    return depth == 0 or any(_is_too_deep(child, depth - 1) for child in children)


def _for_display(document: dict[str, Any], is_hidden: bool) -> dict[str, Any]:
    """Hide a Secret's data, unknown fields and annotations, where tools keep copies of the data."""
    metadata: Any = document.get("metadata")
    for entry in mappings(field_at(metadata, "managedFields")):
        entry.pop("fieldsV1", None)  # long and unreadable
    if not is_hidden:
        return document
    is_known = _is_manifest(document) and document["kind"] == "Secret"
    for name in document.keys() - (_SHOWN_OF_SECRET if is_known else ()):
        document[name] = _hide_values(document[name])
    if is_known:
        for name in [one for one in metadata if str(one) in {"annotations", UNKNOWN}]:
            metadata[name] = _hide_values(metadata[name])
    return document


def _hide_values(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: Hidden(child) for name, child in value.items()}
    return None if value is None else Hidden(value)


def _bytes_as_text(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _bytes_as_text(child) for name, child in value.items()}
    if isinstance(value, list):
        return [_bytes_as_text(child) for child in value]
    if not isinstance(value, bytes):
        return value
    text = as_text(value)
    if text is None:
        return f"({pluralize(len(value), 'byte')}) {base64.b64encode(value).decode()}"
    return text


def has_unknown_fields(value: Any) -> bool:
    """Return whether an object from `parse_object` has fields known only by number."""
    if isinstance(value, dict):
        return isinstance(value, UnknownFields) or any(map(has_unknown_fields, value.values()))
    return isinstance(value, list) and any(map(has_unknown_fields, value))


# Fields and edits of an object from `parse_object`.


def uid_of(document: dict[str, Any] | None) -> str:
    return str(field_at(document, "metadata", "uid") or "")


def owners_of(document: dict[str, Any] | None) -> list[dict[str, Any]]:
    return mappings(field_at(document, "metadata", "ownerReferences"))


def is_controlled_pod(document: dict[str, Any] | None) -> bool:
    """Return whether an object is a Pod that its controller replaces or deletes as it likes."""
    is_pod = document is not None and _is_kind(document, "v1", "Pod")
    return is_pod and any(owner.get("controller") for owner in owners_of(document))


def is_terminating(document: dict[str, Any] | None) -> bool:
    return bool(document and document["metadata"].get("deletionTimestamp"))


def finished_at(job: dict[str, Any] | None) -> str | None:
    """Return the time at which a Job has ended; None if it has not."""
    for condition in mappings(field_at(job, "status", "conditions")):
        if condition.get("type") in ("Complete", "Failed") and condition.get("status") == "True":
            return str(condition.get("lastTransitionTime"))
    return None


def is_same_object(old: KeyValue, new: KeyValue) -> bool:
    """Compare by UID if it can be read, because an undelete changes `create_revision`."""
    uids = [uid_of(parse_object(kv.value)) for kv in (old, new)]
    if all(uids):
        return uids[0] == uids[1]
    return old.value == new.value or old.create_revision == new.create_revision


def remove_deletion_mark(document: dict[str, Any]) -> None:
    """Remove what the API server adds to an object when its deletion begins."""
    if not is_terminating(document):
        return
    metadata = document["metadata"]
    _drop(metadata, "deletionTimestamp", "deletionGracePeriodSeconds")
    if isinstance(finalizers := metadata.get("finalizers"), list):
        metadata["finalizers"] = [name for name in finalizers if name not in _DELETION_FINALIZERS]
    if _is_kind(document, "v1", "Namespace"):
        document |= {"spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}}
    elif _is_kind(document, "apiextensions.k8s.io/", "CustomResourceDefinition"):
        _drop(document.get("status"), "conditions")  # `Terminating`; its controllers set the others


def manifest_of(document: dict[str, Any]) -> dict[str, Any]:
    """Return an object without what the API server sets itself, and rejects in a new object."""
    manifest: dict[str, Any] = read_json(to_json(document))
    remove_deletion_mark(manifest)
    metadata, spec = manifest["metadata"], manifest.get("spec")
    _drop(manifest, "status")
    _drop(metadata, *_SET_BY_SERVER)
    _drop(metadata.get("annotations"), LAST_APPLIED)
    if _is_kind(manifest, "v1", "Pod"):
        _drop(spec, "ephemeralContainers")
    if _is_kind(manifest, "batch/", "Job") and not field_at(spec, "manualSelector"):
        _drop(spec, "selector")
        _drop(metadata.get("labels"), *_JOB_UID_LABELS)
        _drop(field_at(spec, "template", "metadata", "labels"), *_JOB_UID_LABELS)
    if manifest.get("apiVersion") in _NOT_SERVED:
        manifest["apiVersion"] = manifest["apiVersion"].removesuffix("beta1")
        if manifest["kind"] == "CustomResourceDefinition" and isinstance(spec, dict):
            _convert_definition(spec)
    manifest["metadata"] = {name: value for name, value in metadata.items() if value}
    return manifest


def _convert_definition(spec: dict[str, Any]) -> None:
    """Convert a CRD from v1beta1, which has the shared fields at the top, to v1."""
    names = ("validation", "subresources", "additionalPrinterColumns", "selectableFields")
    shared = {name: spec.pop(name) for name in names if name in spec}
    if "validation" in shared:
        shared["schema"] = shared.pop("validation")
    _drop(spec, "version")
    if spec.get("preserveUnknownFields") is False:
        del spec["preserveUnknownFields"]
    for version in mappings(spec.get("versions")):
        version.update(copy.deepcopy(shared))
        for column in mappings(version.get("additionalPrinterColumns")):
            column["jsonPath"] = column.pop("JSONPath", "")
    if field_at(spec, "conversion", "webhookClientConfig"):
        conversion = spec["conversion"]
        conversion["webhook"] = {
            "clientConfig": conversion.pop("webhookClientConfig"),
            "conversionReviewVersions": conversion.pop("conversionReviewVersions", []),
        }


def mappings(value: Any) -> list[dict[str, Any]]:
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []


def _is_kind(document: dict[str, Any], group: str, kind: str) -> bool:
    return document["kind"] == kind and str(document.get("apiVersion")).startswith(group)


def field_at(value: Any, *path: str) -> Any:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _drop(mapping: Any, *names: str) -> None:
    if isinstance(mapping, dict):
        for name in names:
            mapping.pop(name, None)


# Output.


def flatten(document: Any) -> dict[str, Any]:
    """Return every leaf by its path, such as `metadata.labels.app` or `spec.ports[0].port`."""
    return as_dict(_leaves(document, path=""))


def _leaves(document: Any, path: str) -> Iterator[tuple[str, Any]]:
    if isinstance(document, dict) and document:
        for name, child in document.items():
            yield from _leaves(child, f"{path}.{name}" if path else str(name))
    elif isinstance(document, list) and document:
        for number, one in enumerate(document):
            yield from _leaves(one, f"{path}[{number}]")
    else:
        yield path, document


def to_serializable(document: Any, *, secrets: bool) -> Any:
    """Return a result of `decode` in JSON-serializable form; `secrets` reveals hidden values."""
    if isinstance(document, Hidden):
        return document.value if secrets else repr(document)
    if isinstance(document, dict):
        return {name: to_serializable(child, secrets=secrets) for name, child in document.items()}
    if isinstance(document, list):
        return [to_serializable(child, secrets=secrets) for child in document]
    return document
