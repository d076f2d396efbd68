"""A Helm release as one of its Pods sees it: its Pods' URLs, its StatefulSet and its record."""

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from kvorum.ops.operation.errors import OperationError
from kvorum.ops.pod import kubernetes
from kvorum.ops.pod.facts import FOREIGN_POD, NO_POD, Record

REPLICAS_MAX: Final = 7
"""As in the chart's values.schema.json."""
VALUES_HASH: Final = "KVORUM_VALUES_HASH"
"""The variable in which the chart sums up the values that a new cluster depends on."""

_APPS: Final = "apis/apps/v1"
_REQUEST: Final = "recover-from"
_POD_URL: Final = re.compile(r"\w+://(?P<pod>[^.]+)\.(?P<service>[^.]+\.[^.]+)\.svc[.:]")


def read_replicas(name: str) -> int | None:
    """Return the size of a StatefulSet, or None if it is missing. Raises OperationError."""
    scale = kubernetes.read(f"statefulsets/{name}/scale", _APPS)
    return int(scale["spec"].get("replicas", 0)) if scale else None


class Release(NamedTuple):
    """`name` is the StatefulSet's. The URLs have `{}` in place of a Pod's ordinal.

    Reads and writes block, and raise OperationError.
    """

    name: str
    namespace: str
    peer_url: str
    client_url: str

    @property
    def record_name(self) -> str:
        return f"{self.name}-cluster"

    def pod_name(self, ordinal: int) -> str:
        return f"{self.name}-{ordinal}"

    def ordinal_at(self, urls: Sequence[str]) -> int:
        """Return the Pod that a member's URLs name, whatever their scheme and cluster domain."""
        pods = [match for url in urls if (match := _POD_URL.match(url))]
        for match in pods:
            ordinal = self._ordinal_of(match["pod"])
            if ordinal != NO_POD and match["service"] == f"{self.name}-headless.{self.namespace}":
                return ordinal
        return FOREIGN_POD if pods else NO_POD

    def _ordinal_of(self, pod_name: str) -> int:
        name, _, ordinal = pod_name.rpartition("-")
        return int(ordinal) if name == self.name and ordinal.isdecimal() else NO_POD

    def read_replicas(self) -> int | None:
        return read_replicas(self.name)

    def read_values_hash(self) -> str:
        """Return the `VALUES_HASH` that a new Pod would get."""
        if not (stored := kubernetes.read(f"statefulsets/{self.name}", _APPS)):
            raise OperationError(f"the StatefulSet {self.name} is missing")
        for container in stored["spec"]["template"]["spec"]["containers"]:
            for variable in container.get("env", ()):
                if variable["name"] == VALUES_HASH:
                    return str(variable.get("value", ""))
        return ""

    def read_record(self) -> Record:
        if not (stored := kubernetes.read(f"configmaps/{self.record_name}")):
            return Record()
        metadata, data = stored["metadata"], stored.get("data", {})
        source = metadata.get("annotations", {}).get(_REQUEST)
        try:
            return Record(
                version=f"{metadata['uid']}/{metadata['resourceVersion']}",
                cluster_id=int(data["cluster-id"] or "0", 16),
                replaced=_parse_numbers(data["replaced"]),
                empty=_parse_numbers(data["empty"]),
                voters=_parse_numbers(data.get("voters", "")),
                has_peers=bool(int(data.get("has-peers") or "0")),
                recover_from=None if source is None else self._ordinal_of(source),
            )
        except KeyError, ValueError:
            raise OperationError(f"the ConfigMap {self.record_name} is damaged") from None

    def write_record(self, record: Record) -> None:
        """Write the record, unless it has changed since `record.version`."""
        data = {
            "cluster-id": f"{record.cluster_id:x}",
            "replaced": _format_numbers(record.replaced),
            "empty": _format_numbers(record.empty),
            "voters": _format_numbers(record.voters),
            "has-peers": str(int(record.has_peers)),  # a Pod of 0.10.0 would trust a stale 1
        }
        withdrawn = [_REQUEST] if record.recover_from is None else []
        version = record.version.rpartition("/")[2]  # without the UID
        kubernetes.write("ConfigMap", self.record_name, version, data, withdrawn)


def _parse_numbers(text: str) -> frozenset[int]:
    return frozenset(int(word, 16) for word in text.split())


def _format_numbers(numbers: Iterable[int]) -> str:
    return " ".join(f"{number:x}" for number in sorted(numbers))
