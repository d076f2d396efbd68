"""`kvorum pki issue`: pairs of certificate and key."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from kvorum.cli.kvorum.commands.pki.flags import (
    errors_told,
    folder_flag,
    opened,
    output_flag,
    show_files,
)
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.pflag import BOOL, INT64
from kvorum.tls.authority import APISERVER, Usage

HERE = ("localhost", "127.0.0.1", "::1")
"""Names of every machine for itself."""

_TEXT = """\
A server or a peer is reached under its NAME, the HOSTs (names and addresses) and as localhost. Its
pair is good for both: --cert-file and --peer-cert-file of `etcd`. To a client, NAME is its user.
A proxy is a client without a user: for --cert of `etcd grpc-proxy`, which speaks for many.

The files are NAME.crt and NAME.key. `kubeadm NODE=ADDRESS` makes all pairs of a node under the
names that kubeadm has for them; `apiserver` makes the one of a Kubernetes API server.

  kvorum pki issue server m1=10.0.0.1 m2=10.0.0.2,m2.example.com
  kvorum pki issue client root backup
  kvorum pki issue proxy grpc-proxy
  kvorum pki issue kubeadm node1=10.0.0.1 --folder=/etc/kubernetes/pki/etcd
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Pair:
    """What is to be issued."""

    cert: Path
    common_name: str
    hosts: tuple[str, ...] = ()

    @property
    def key(self) -> Path:
        return self.cert.with_suffix(".key")


@command(
    "issue",
    "server|peer|client|proxy|kubeadm|apiserver [NAME[=HOST,...]...]",
    "Issue certificates, with a new key each",
    _TEXT,
)
@folder_flag
@flag("days", INT64, 365, "how long they are valid  [default: 365]")
@flag("overwrite", BOOL, False, "replace files that are there")
@output_flag
def issue(call: Call) -> None:
    kind, *names = call.words or [""]
    pairs = list(_pairs(kind, names, Path(call.text("folder"))))
    with errors_told(call):
        authority = opened(call)
        for path in (path for pair in pairs for path in (pair.cert, pair.key)):
            if path.exists() and not call.on("overwrite"):
                raise CommandError(
                    Exit.ERROR,
                    f"{path} exists already: `kvorum pki renew` renews a certificate, "
                    "and --overwrite replaces it and its key",
                )
        for pair in pairs:
            authority.issue(
                pair.cert,
                pair.key,
                common_name=pair.common_name,
                hosts=pair.hosts,
                # A member is a client too: of other members, and stock's gateway of its own server.
                usage=Usage.PEER if pair.hosts else Usage.CLIENT,
                days=call.number("days"),
            )
        show_files(call, [pair.cert for pair in pairs])


def _pairs(kind: str, words: list[str], folder: Path) -> Iterator[_Pair]:
    match kind, words:
        case "server" | "peer" | "client" | "proxy", [_, *_]:
            for word in words:
                name, hosts = _parted(word)
                yield _Pair(
                    cert=folder / f"{name}.crt",
                    common_name="" if kind == "proxy" else name,
                    hosts=hosts if kind in {"server", "peer"} else (),
                )
        case "kubeadm", [word]:
            name, hosts = _parted(word)
            for file in ("server", "peer"):
                yield _Pair(cert=folder / f"{file}.crt", common_name=name, hosts=hosts)
            health = "healthcheck-client"
            yield _Pair(cert=folder / f"{health}.crt", common_name=f"kube-etcd-{health}")
            yield _Pair(cert=folder.parent / f"{APISERVER}.crt", common_name=f"kube-{APISERVER}")
        case "apiserver", []:
            yield _Pair(cert=folder / f"{APISERVER}.crt", common_name=f"kube-{APISERVER}")
        case _:
            raise bad_args(
                "say for what: server NAME..., peer NAME..., client NAME..., proxy NAME..., "
                "kubeadm NODE, or apiserver"
            )


def _parted(word: str) -> tuple[str, tuple[str, ...]]:
    """Name and hosts of `NAME=HOST,…`."""
    name, _, hosts = word.partition("=")
    if not name or "/" in name or name.startswith(".") or name == "ca":
        raise bad_args(f"{name!r} cannot be the name of a certificate")
    return name, tuple(dict.fromkeys([name, *filter(None, hosts.split(",")), *HERE]))
