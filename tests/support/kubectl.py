"""A stand-in for `kubectl`, which keeps the ConfigMap kubeadm-config in a JSON file.

This file is also the program. tests/kubernetes/test_kubeadm.py uses the real one.
"""

import json
import shlex
import sys
from pathlib import Path
from typing import Any

URL = "--raw=/api/v1/namespaces/kube-system/configmaps/kubeadm-config"


class Kubectl:
    """Installs the stand-in into a directory.

    `events` happen one per write: "down" fails it, and "edit" lets someone else write first.
    """

    def __init__(self, directory: Path, document: str, uid: str, **state: Any) -> None:
        self._file = directory / "kubectl.json"
        metadata = {"uid": uid, "resourceVersion": "1"}
        config_map = {"metadata": metadata, "data": {"ClusterConfiguration": document}}
        self._file.write_text(json.dumps({"object": config_map, "events": []} | state))
        command = shlex.join([sys.executable, "-I", "-S", __file__, str(self._file)])
        (directory / "kubectl").write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (directory / "kubectl").chmod(0o755)

    @property
    def document(self) -> str:
        return json.loads(self._file.read_text())["object"]["data"]["ClusterConfiguration"]


def _main(file: Path, args: list[str]) -> None:
    state = json.loads(file.read_text())
    stored = state["object"]
    if args[1:] == ["get", URL]:
        print(json.dumps(stored))
        return
    if state.get("is_read_only"):
        sys.exit("Error from server (Forbidden)")
    if args[1:] == ["replace", f"{URL}?dryRun=All", "--filename=-"]:
        return
    assert args[1:] == ["replace", URL, "--filename=-"], args
    new, event = json.load(sys.stdin), state["events"].pop(0) if state["events"] else ""
    if event == "edit":
        stored["data"]["ClusterConfiguration"] += "clusterName: edited\n"
        stored["metadata"]["resourceVersion"] += "0"
    is_stale = new["metadata"].get("resourceVersion") not in {
        None,
        stored["metadata"]["resourceVersion"],
    }
    error = "connection refused" if event == "down" else "Conflict" if is_stale else None
    file.write_text(json.dumps(state if error else state | {"object": new}))
    sys.exit(error)


if __name__ == "__main__":
    _main(Path(sys.argv[1]), sys.argv[2:])
