"""The chart's own certificates. They are made at run time, so that rendering is repeatable."""

from base64 import b64decode, b64encode
from pathlib import Path

from kvorum.ops.errors import OperationError
from kvorum.ops.pod import kubernetes
from kvorum.tls.authority import Authority, Usage


def issue_secrets(name: str, hosts: list[str], work: Path) -> None:
    """Create a release's CA unless it has one, and issue its member and client certificates."""

    def store(role: str, version: str, *files: str) -> None:
        data = {file: b64encode((work / file).read_bytes()).decode() for file in files}
        kubernetes.write("Secret", f"{name}-{role}", version, data)

    if stored := kubernetes.read(f"secrets/{name}-ca"):
        for file in ("ca.crt", "ca.key"):
            (work / file).write_bytes(b64decode(stored.get("data", {}).get(file, "")))
    elif kubernetes.read(f"secrets/{name}-member"):  # nobody would trust a new CA
        raise OperationError(f"restore the Secret {name}-ca, or delete {name}-member for a new CA")
    else:
        Authority.create(work, common_name=f"{name}-ca")
        store("ca", "", "ca.crt", "ca.key")
    authority, cert, key = Authority.open(work), work / "tls.crt", work / "tls.key"
    leaves = (("member", name, hosts, Usage.PEER), ("client", "root", (), Usage.CLIENT))
    for role, common_name, names, usage in leaves:
        old = kubernetes.read(f"secrets/{name}-{role}").get("metadata", {})
        authority.issue(cert, key, common_name=common_name, hosts=names, usage=usage)
        store(role, old.get("resourceVersion", ""), "ca.crt", "tls.crt", "tls.key")
