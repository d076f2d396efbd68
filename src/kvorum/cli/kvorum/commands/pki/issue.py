"""`kvorum pki issue`: certificates and their private keys."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from kvorum.cli.kvorum.commands.pki.flags import (
    dir_flag,
    open_authority,
    output_flag,
    show_files,
    translate_errors,
)
from kvorum.cli.kvorum.root import PKI
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.pflag import BOOL, INT64
from kvorum.files.presence import path_exists
from kvorum.tls.authority import APISERVER, Usage

LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")
"""Loopback names, added to every server and peer certificate."""

_TEXT = """\
A server or peer certificate is valid for its NAME, the HOSTs (DNS names and IP addresses) and
localhost. It works for both --cert-file and --peer-cert-file of `etcd`. In a client certificate,
NAME is the user. A proxy certificate names no user: use it for --cert of `etcd grpc-proxy`.

The files are NAME.crt and NAME.key. `kubeadm NODE=ADDRESS` issues all certificates of a node under
kubeadm's file names; `apiserver` issues the Kubernetes API server's client certificate.

  kvorum pki issue server m1=10.0.0.1 m2=10.0.0.2,m2.example.com
  kvorum pki issue client root backup
  kvorum pki issue proxy grpc-proxy
  kvorum pki issue kubeadm node1=10.0.0.1 --dir=/etc/kubernetes/pki/etcd
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Pair:
    cert: Path
    common_name: str
    node: str = ""
    hosts: tuple[str, ...] = ()

    @property
    def key(self) -> Path:
        return self.cert.with_suffix(".key")


@PKI.command("issue", "server|peer|client|proxy|kubeadm|apiserver [NAME[=HOST,...]...]", _TEXT)
@dir_flag
@flag("days", INT64, 365, "validity in days  [default: 365]")
@flag("overwrite", BOOL, False, "replace existing files")
@output_flag
def issue(call: Context) -> None:
    kind, *names = call.args or [""]
    pairs = list(_pairs(kind, names, Path(call.get_str("dir"))))
    with translate_errors(call), open_authority(call) as authority:
        for path in (path for pair in pairs for path in (pair.cert, pair.key)):
            if path_exists(path) and not call.get_bool("overwrite"):
                raise CommandError(
                    Exit.ERROR,
                    f"{path} already exists: `kvorum pki renew` renews a certificate, and "
                    "--overwrite replaces it and its key",
                )
        for pair in pairs:
            authority.issue(
                pair.cert,
                pair.key,
                common_name=pair.common_name,
                node=pair.node,
                hosts=pair.hosts,
                # A member is also a client: of its peers and, in stock etcd's gateway, of itself.
                usage=Usage.PEER if pair.hosts else Usage.CLIENT,
                days=call.get_int("days"),
            )
        show_files(call, [pair.cert for pair in pairs])


def _pairs(kind: str, words: list[str], directory: Path) -> Iterator[_Pair]:
    match kind, words:
        case "server" | "peer" | "client" | "proxy", [_, *_]:
            for word in words:
                name, hosts = _parse_name(word)
                yield _Pair(
                    cert=directory / f"{name}.crt",
                    common_name="" if kind == "proxy" else name,
                    hosts=hosts if kind in {"server", "peer"} else (),
                )
        case "kubeadm", [word]:
            name, hosts = _parse_name(word)
            for file in ("server", "peer"):
                yield _Pair(cert=directory / f"{file}.crt", common_name=name, hosts=hosts)
            for cert, user in (
                (directory / "healthcheck-client.crt", "kube-etcd-healthcheck-client"),
                (directory.parent / f"{APISERVER}.crt", f"kube-{APISERVER}"),
            ):
                yield _Pair(cert=cert, common_name=user, node=name)
        case "apiserver", []:
            yield _Pair(cert=directory / f"{APISERVER}.crt", common_name=f"kube-{APISERVER}")
        case _:
            raise bad_args(
                "expected one of: server NAME..., peer NAME..., client NAME..., proxy NAME..., "
                "kubeadm NODE, apiserver"
            )


def _parse_name(word: str) -> tuple[str, tuple[str, ...]]:
    name, _, hosts = word.partition("=")
    if not name or "/" in name or name.startswith(".") or name == "ca":
        raise bad_args(f"invalid certificate name {name!r}")
    return name, tuple(dict.fromkeys([name, *filter(None, hosts.split(",")), *LOOPBACK_HOSTS]))
