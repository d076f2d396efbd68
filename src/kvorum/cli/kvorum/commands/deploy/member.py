"""`kvorum deploy etcd.service`, `etcd.yaml` and `Containerfile`."""

from collections.abc import Callable, Sequence

from kvorum.cli.kvorum.commands.deploy.flags import (
    IMAGE,
    check_absolute_paths,
    emit_file,
    file_flags,
    flag_group,
    image_flag,
    unit_flags,
    usage_errors,
)
from kvorum.cli.kvorum.reporting import Outcome
from kvorum.cli.kvorum.root import DEPLOY
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import BOOL, PATH, STRING
from kvorum.cli.shared.stdio import write_error
from kvorum.cluster.urls import check_urls
from kvorum.errors import ConfigError
from kvorum.ops.deploy.containerfile import (
    archive_containerfile_text,
    containerfile_text,
)
from kvorum.ops.deploy.image_names import (
    is_kubeadm_etcd_image,
    release_image_name,
    tag_of,
    version_in,
)
from kvorum.ops.deploy.member import MemberSpec, default_client_url, members_only, tls_flags
from kvorum.ops.deploy.systemd import BIN, USER
from kvorum.ops.node.command_line import flags_of
from kvorum.proto.versions import DEFAULT_SERVER_VERSION, EMULATED_MINORS, Version, server_version
lazy from kvorum.cli.etcd.flags import Exit, parse_command_line
lazy from kvorum.config.assemble import assemble

EXAMPLE = ("m1=10.0.0.1", "m2=10.0.0.2", "m3=10.0.0.3")
CERTIFICATES = "/etc/etcd"
DATA_DIR = "/var/lib/etcd"
BASE = "python:3.15-slim"
PEER_PORT = 2380

_MEMBERS = """\
List all initial members of the cluster, each as NAME=ADDRESS. The file is for the first of them, or
for --name. Arguments after -- are passed to `etcd`.

Peer certificates must be valid for localhost, as those of `kvorum pki` and kubeadm are. For others,
pass --peer-cert-allowed-hostname or --peer-cert-allowed-cn with a name that only members have.
"""

_member_flags = flag_group(
    flag("name", STRING, "", "the member that this file is for  [default: the first]"),
    flag("data-dir", PATH, DATA_DIR, f"its data directory  [default: {DATA_DIR}]"),
    flag("insecure", BOOL, False, "use plain HTTP, without TLS or client authentication"),
    file_flags,
)


@DEPLOY.command(
    "etcd.service",
    "[NAME=ADDRESS...] [-- ETCD-FLAGS]",
    f"""\
{_MEMBERS}
  kvorum deploy etcd.service m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --file=/etc/systemd/system
  kvorum deploy etcd.service m1=10.0.0.1 -- --quota-backend-bytes=8589934592
""",
)
@_member_flags
@flag(
    "certificates",
    PATH,
    CERTIFICATES,
    f"directory with ca.crt, ca.crl, NAME.crt and NAME.key  [default: {CERTIFICATES}]",
)
@unit_flags
def etcd_service(call: Context) -> None:
    directory = call.get_str("certificates")

    def tls_flags_of(name: str) -> list[str]:
        return [
            *tls_flags(directory, name),
            *tls_flags(directory, name, prefix="peer-"),
            f"--client-crl-file={directory}/ca.crl",
            f"--peer-crl-file={directory}/ca.crl",
        ]

    _emit_member_file(
        call,
        "systemd",
        "etcd.service",
        tls_flags_of,
        bin=call.get_str("bin"),
        user=call.get_str("user"),
        following="systemctl daemon-reload && systemctl enable --now etcd.service",
    )


@DEPLOY.command(
    "etcd.yaml",
    "[NAME=ADDRESS...] [-- ETCD-FLAGS]",
    f"""\
{_MEMBERS}
It uses kubeadm's certificates in /etc/kubernetes/pki/etcd.

  kvorum deploy etcd.yaml n1=10.0.0.1 --image=registry.example/etcd:{tag_of(IMAGE)}
""",
)
@_member_flags
@image_flag
def etcd_yaml(call: Context) -> None:
    image, emulated = call.get_str("image"), flags_of(call.passthrough_args).get("emulated-version")
    with usage_errors():
        version = server_version(emulated) if emulated else version_in(image)
    version = version or DEFAULT_SERVER_VERSION
    if "image" not in call.flag_set.changed:
        image = release_image_name(version)
    if not is_kubeadm_etcd_image(image) or version_in(image) != version.cluster:
        tag = tag_of(release_image_name(version))
        write_error(f"Warning: `kubeadm upgrade` needs an image named like REPOSITORY/etcd:{tag}\n")
    _emit_member_file(
        call,
        "pod",
        "etcd.yaml",
        lambda _name: [],  # a Pod has kubeadm's certificates
        image=image,
        is_36=version >= Version(3, 6),
        following="the kubelet starts it when it is in /etc/kubernetes/manifests",
    )


@DEPLOY.command(
    "Containerfile",
    "",
    f"""\
Build it in the directory with Kvorum's release archive. kubeadm needs the name etcd, and the
emulated version as the tag:

  podman build --file=Containerfile --tag={IMAGE} .

With --base or --extras it builds Kvorum from source instead, in a clone.
""",
    args_count=0,
)
@flag(
    "base", STRING, "", f"build from source, on this image with Python 3.15 or newer, e.g. {BASE}"
)
@flag("extras", STRING, "", "build from source, with these extras, e.g. backup-gcs")
@flag(
    "emulated-version",
    STRING,
    DEFAULT_SERVER_VERSION.short,
    f"the etcd version that the image emulates  [default: {DEFAULT_SERVER_VERSION.short}]",
    choices=EMULATED_MINORS,
)
@file_flags
def containerfile(call: Context) -> None:
    version = server_version(call.get_str("emulated-version"))
    base, extras = call.get_str("base"), call.get_str("extras")
    if base or extras:
        text = containerfile_text(base or BASE, extras or "backup", version)
        where = "a clone of Kvorum"
    else:
        text, where = archive_containerfile_text(version), "the directory with Kvorum's archive"
    image = release_image_name(version)
    following = f"podman build --file=Containerfile --tag={image} ., in {where}"
    emit_file(call, "Containerfile", text, following=following)


def _emit_member_file(
    call: Context,
    form: str,
    file: str,
    tls_flags_of: Callable[[str], Sequence[str]],
    *,
    bin: str = BIN,
    user: str = USER,
    image: str = "",
    is_36: bool = False,
    following: str,
) -> None:
    """Emit a `systemd` or `pod` file. `tls_flags_of` takes a name; `following` is the next step."""
    scheme = "http" if call.get_bool("insecure") else "https"
    members = dict(_parse_member(word, scheme) for word in call.own_args or EXAMPLE)
    name = call.get_str("name") or next(iter(members))
    if name not in members:
        raise CommandError(Outcome.WRONG_USE, f"--name must be one of {', '.join(members)}")
    url = members[name]
    secure = [*tls_flags_of(name), *members_only(flags_of(call.passthrough_args))]
    start = MemberSpec(
        name=name,
        peer_urls=(url,),
        client_urls=(default_client_url(url, scheme),),
        initial_cluster=",".join(f"{name}={url}" for name, url in members.items()),
        initial_cluster_state="new",
        data_dir=call.get_str("data-dir"),
        extra_flags=(*(() if call.get_bool("insecure") else secure), *call.passthrough_args),
        bin=bin,
        user=user,
        image=image,
        is_36=is_36,
    )
    words = start.pod_args() if form == "pod" else start.args()
    if call.passthrough_args:
        _check_flags(words[1:])
    check_absolute_paths(words)
    with usage_errors():
        text = start.text(form)
    example_of = "" if call.own_args else "the initial members: NAME=ADDRESS..."
    emit_file(call, file, text, following=following, example_of=example_of)


def _check_flags(words: Sequence[str]) -> None:
    """Reject flags that the member would fail to start with."""
    try:
        line = parse_command_line(words)
        if line.rest:
            raise ConfigError(f"{line.rest[0]!r} is not an etcd flag")
        assemble(line.given)
    except (ConfigError, Exit) as error:
        raise CommandError(Outcome.WRONG_USE, str(error).partition("\n")[0]) from None


def _parse_member(word: str, scheme: str) -> tuple[str, str]:
    """Parse `NAME=ADDRESS` into the name and the peer URL."""
    name, _, address = word.partition("=")
    if not name or not address or {*address} & {*"/,="}:
        raise CommandError(Outcome.WRONG_USE, f"{word!r}: expected NAME=ADDRESS, e.g. m1=10.0.0.1")
    host = f"[{address}]" if ":" in address else address
    try:
        return name, check_urls([f"{scheme}://{host}:{PEER_PORT}"])[0]
    except ConfigError as error:
        raise CommandError(Outcome.WRONG_USE, f"address of {name}: {error}") from None
