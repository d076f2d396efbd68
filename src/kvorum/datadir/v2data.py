"""Detects and saves user data in the v2 store of a stock etcd data directory.

etcd up to 3.5 with `--enable-v2` serves a second key store. It lives in the Raft snapshots (keys
under `/1`, users and roles under `/2`) and in the later WAL entries. Kvorum does not serve it, and
must not drop it silently.

The result is a superset of the live keys: conditions and TTLs are not evaluated, and only
unconditional deletes are applied.

Source: etcd server/etcdserver/api/v2store; paths and requests checked with 3.4.23 and 3.5.1.
"""

import json
from pathlib import Path
from typing import Any, Final

lazy from google.protobuf.json_format import MessageToDict

from kvorum.errors import ConfigError, DecodeError
from kvorum.golang import json as gojson
from kvorum.proto.etcdserver_pb2 import Request

MARKER: Final = "v2-data-seen"
"""A file next to the database of a member that has seen v2 data. It lists some of the keys."""
SKIP_CHECK_ADVICE: Final = (
    "Export and delete it through a stock member (`ETCDCTL_API=2 etcdctl`), then start this member"
    " once with --v2-deprecation=write-only-skip-check, which permits Kvorum to drop v2 data"
)

_CLUSTER: Final = "/0"
_KEYS: Final = "/1"
_AUTH: Final = "/2"
_EMPTY_AUTH: Final = frozenset({"/2/enabled", "/2/users/", "/2/roles/"})
"""Nodes that stock creates by itself on any v2 auth request."""
_READING: Final = frozenset({"GET", "HEAD", "QGET", "SYNC"})
_SHOWN_MAX: Final = 5
_DEPTH_MAX: Final = 200


def check_no_marker(snap_dir: Path, advice: str = SKIP_CHECK_ADVICE) -> None:
    """Raise ConfigError if the member has seen v2 data that its own files lack."""
    try:
        found = (snap_dir / MARKER).read_text(errors="replace")
    except FileNotFoundError:
        return
    raise ConfigError(
        f"the cluster has v2 data, which Kvorum does not replicate: {found!r}. {advice}"
    )


class V2Data:
    """The v2 keys in a Raft snapshot and in the requests after it."""

    def __init__(self, snapshot_data: bytes | None, *, keeps_requests: bool = True) -> None:
        """Load the v2 store's JSON from a Raft snapshot, or start empty if it is None.

        Raises:
            DecodeError: The data is not a v2 store.
        """
        self._trees: dict[str, Any] = {}
        self._keeps_requests = keeps_requests  # only `encode` needs them
        self._requests: list[dict[str, Any]] = []
        self._paths: set[str] = set()
        if snapshot_data is None:
            return
        root = gojson.loads_object(snapshot_data, "v2 store").get("Root")
        for name, node in _children(root).items():
            path = f"/{name}"
            if path != _CLUSTER:
                self._trees[path] = node
                self._collect(path, node, depth=0)
        self._paths -= {f"{_KEYS}/", f"{_AUTH}/", *_EMPTY_AUTH}

    def _collect(self, path: str, node: Any, depth: int) -> None:
        if depth > _DEPTH_MAX:
            raise DecodeError(f"v2 store: {path[:100]}… is nested too deeply")
        if isinstance(node, dict) and node.get("Children") is None:
            self._paths.add(path)
            return
        children = _children(node)
        if not children:
            self._paths.add(f"{path}/")
        for name, child in children.items():
            self._collect(f"{path}/{name}", child, depth + 1)

    def take(self, index: int, request: Request) -> None:
        """Apply the v2 request at Raft index `index`."""
        path = request.Path
        if request.Method in _READING or path == _CLUSTER or path.startswith(f"{_CLUSTER}/"):
            return
        if self._keeps_requests:
            self._requests.append({"index": index, **MessageToDict(request)})
        if request.Method == "DELETE":
            self._delete(request)
        elif request.Method == "POST":
            # The key is named after the v2 store's index, which is unknown here
            self._paths.add(f"{path}/*")
        else:
            self._paths.add(f"{path}/" if request.Dir else path)
        self._paths -= _EMPTY_AUTH

    def _delete(self, request: Request) -> None:
        if request.PrevValue or request.PrevIndex or request.HasField("PrevExist"):
            return  # the condition may have failed
        directory = f"{request.Path}/"
        self._paths.discard(request.Path)
        if request.Recursive:
            self._paths = {path for path in self._paths if not path.startswith(directory)}
        elif request.Dir:
            self._paths.discard(directory)

    def __bool__(self) -> bool:
        return bool(self._paths)

    def keys(self) -> list[str]:
        """Return the keys that may exist, as v2 clients name them. Directories end in `/`."""
        names = (path.removeprefix(_KEYS) if path.startswith(f"{_KEYS}/") else path
                 for path in self._paths)  # fmt: skip
        return sorted(names)

    def summary(self) -> str:
        """Return the key count and the first keys: `3 keys (/a, /b, /c)`."""
        keys = self.keys()
        shown = ", ".join(keys[:_SHOWN_MAX]) + (", …" if len(keys) > _SHOWN_MAX else "")
        return f"{len(keys)} key{'' if len(keys) == 1 else 's'} ({shown})"

    def encode(self, snapshot_index: int) -> bytes:
        """Encode all collected data as JSON.

        `keys` lists the names, `snapshot` is the store at `snapshot_index` in stock's format, and
        `requests` are the later requests in order.
        """
        value = {
            "keys": self.keys(),
            "snapshotIndex": snapshot_index,
            "snapshot": self._trees,
            "requests": self._requests,
        }
        return json.dumps(value, indent=1, ensure_ascii=False).encode(errors="replace") + b"\n"


def _children(node: Any) -> dict[str, Any]:
    children = node.get("Children") if isinstance(node, dict) else None
    if not isinstance(children, dict):
        raise DecodeError("v2 store: a directory has no children")
    return children
