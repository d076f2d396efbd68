"""A stand-in for `crictl`, which keeps a runtime's images and containers in a JSON file.

This file is also the program. It opens no socket, and rejects flags that the tests have not checked
against crictl's.

Source: docs/crictl.md and cmd/crictl of kubernetes-sigs/cri-tools.
"""

import json
import os
import re
import shlex
import sys
from pathlib import Path
from typing import Any

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(os.uname().machine, "")


def image(*, is_kvorum: bool = False, tags: tuple[str, ...] = (), **spec: str) -> dict[str, Any]:
    """Return what `crictl inspecti` prints on containerd."""
    variables = ["PATH=/usr/local/bin", *["ETCD_EMULATED_VERSION=3.6"] * is_kvorum]
    described = {"architecture": ARCHITECTURE, "config": {"Env": variables}, **spec}
    return {"status": {"id": "sha256:0", "repoTags": tags}, "info": {"imageSpec": described}}


def container(id: str, state: str, uid: str, pod: str = "etcd-node1") -> dict[str, Any]:
    """Return an entry of `crictl ps`."""
    labels = {"io.kubernetes.pod.name": pod, "io.kubernetes.pod.uid": uid}
    return {"id": id, "metadata": {"name": "etcd"}, "state": f"CONTAINER_{state}", "labels": labels}


class Crictl:
    """Installs the stand-in into a new directory."""

    def __init__(self, directory: Path, **state: Any) -> None:
        directory.mkdir()
        self._file = directory / "state.json"
        self._file.write_text(json.dumps({"images": {}, "registry": {}, "containers": []} | state))
        command = shlex.join([sys.executable, "-I", "-S", __file__, str(self._file)])
        (directory / "crictl").write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (directory / "crictl").chmod(0o755)
        self.env = {"PATH": str(directory)}
        """With no other directory, so that a real crictl is never found."""

    @property
    def images(self) -> list[str]:
        return [*json.loads(self._file.read_text())["images"]]

    def update(self, **state: Any) -> None:
        _save(self._file, json.loads(self._file.read_text()) | state)


def _save(file: Path, state: dict[str, Any]) -> None:
    file.with_suffix(".new").write_text(json.dumps(state))
    file.with_suffix(".new").replace(file)


def _main(file: Path, args: list[str]) -> None:
    state = json.loads(file.read_text())
    print("level=warning msg=using the default endpoints", file=sys.stderr)
    if state.get("is_down"):
        sys.exit("level=fatal msg=connection refused")
    match args:
        case ["inspecti", "--output", "json", name] if name in state["images"]:
            print(json.dumps(state["images"][name]))
        case ["pull", name] if name in state["registry"]:
            state["images"][name] = state["registry"][name]
            _save(file, state)
        case ["inspecti", "--output", "json", name] | ["pull", name]:
            sys.exit(f"level=fatal msg={name}: not found")
        case ["images", "--output", "json"]:
            print(json.dumps({"images": [{"repoTags": [name]} for name in state["images"]]}))
        case ["ps", "--all", "--output", "json", "--name", pattern]:
            named = [c for c in state["containers"] if re.search(pattern, c["metadata"]["name"])]
            print(json.dumps({"containers": named}))
        case ["inspect", "--output", "json", _]:
            print(json.dumps({"status": {"exitCode": 128, "message": "exec format error"}}))
        case _:
            sys.exit(f"Incorrect Usage: {args}")


if __name__ == "__main__":
    _main(Path(sys.argv[1]), sys.argv[2:])
