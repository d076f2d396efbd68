"""`kvorum deploy etcd.service`, `etcd.yaml` and `Containerfile`."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from kvorum.cli.kvorum.commands.deploy.flags import (
    IMAGE,
    check_absolute_paths,
    file_flags,
    hand_out,
    image_flag,
    unit_flags,
    usage_errors,
)
from kvorum.cli.kvorum.runner import Outcome, OwnerT
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import BOOL, PATH, STRING
from kvorum.cli.shared.stdio import write_error
from kvorum.cluster.urls import check_urls
from kvorum.errors import ConfigError
from kvorum.ops.command_line import flags_of
from kvorum.ops.deploy.containerfile import containerfile_text, image_name, version_of_image
from kvorum.ops.deploy.member import Start, client_url_beside, tls_flags
from kvorum.ops.deploy.systemd import BIN, USER
from kvorum.proto.versions import DEFAULT_SERVER_VERSION, EMULATED_MINORS, Version, server_version

EXAMPLE = ("m1=10.0.0.1", "m2=10.0.0.2", "m3=10.0.0.3")
CERTIFICATES = "/etc/etcd"
DATA_DIR = "/var/lib/etcd"
BASE = "python:3.13-slim"
PEER_PORT = 2380

_MEMBERS = """\
Name all members that found the cluster, each as NAME=ADDRESS. The file is for the first of them, or
for --name. What stands behind -- is added to the flags of `etcd`.
"""


def _member_flags(owner: OwnerT) -> OwnerT:
    """Decorator: which member, and where it has its data."""
    for add in (
        flag("name", STRING, "", "the member that this file is for  [default: the first]"),
        flag("data-dir", PATH, DATA_DIR, f"its data directory  [default: {DATA_DIR}]"),
        flag("insecure", BOOL, False, "http, without certificates: everybody gets in"),
    ):
        owner = add(owner)
    return file_flags(owner)


@command(
    "etcd.service",
    "[NAME=ADDRESS...] [-- ETCD-FLAGS]",
    "A member of a new cluster, as a unit of systemd",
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
    f"folder with ca.crt, ca.crl, NAME.crt and NAME.key  [default: {CERTIFICATES}]",
)
@unit_flags
def etcd_service(call: Call) -> None:
    folder = call.text("certificates")

    def tls_flags_of(name: str) -> list[str]:
        return [
            *tls_flags(folder, server=name, peer=name),
            f"--client-crl-file={folder}/ca.crl",
            f"--peer-crl-file={folder}/ca.crl",
        ]

    _hand_out_start(
        call,
        "systemd",
        "etcd.service",
        tls_flags_of,
        bin=call.text("bin"),
        user=call.text("user"),
        following="systemctl daemon-reload && systemctl enable --now etcd.service",
    )


@command(
    "etcd.yaml",
    "[NAME=ADDRESS...] [-- ETCD-FLAGS]",
    "A member of a new cluster, as the static Pod that kubeadm has",
    f"""\
{_MEMBERS}
Its certificates are those of kubeadm, in /etc/kubernetes/pki/etcd.

  kvorum deploy etcd.yaml n1=10.0.0.1 --image=registry.example/etcd:{DEFAULT_SERVER_VERSION}-0
""",
)
@_member_flags
@image_flag
def etcd_yaml(call: Call) -> None:
    image, emulated = call.text("image"), flags_of(call.words_to_pass_on).get("emulated-version")
    with usage_errors():
        version = server_version(emulated) if emulated else version_of_image(image)
    version = version or DEFAULT_SERVER_VERSION
    if "image" not in call.flag_set.changed:
        image = image_name(version)
    tagged = version_of_image(image)
    if tagged is None or tagged.short != version.short:
        write_error(
            f"Warning: `kubeadm upgrade` needs an image named REPOSITORY/etcd:{version}-0\n"
        )
    _hand_out_start(
        call,
        "pod",
        "etcd.yaml",
        lambda _: [],
        image=image,
        is_36=version >= Version(3, 6),
        following="the kubelet starts it when it is in /etc/kubernetes/manifests",
    )


@command(
    "Containerfile",
    "",
    "How an image with Kvorum in it is built",
    f"""\
Build it in a clone of Kvorum. kubeadm needs the name etcd, and the emulated version as the tag:

  podman build --file=deploy/Containerfile --tag={IMAGE} .
""",
    words_count=0,
)
@flag("base", STRING, BASE, f"image with Python 3.11 or newer  [default: {BASE}]")
@flag("extras", STRING, "backup", "extras of the package, as backup-s3  [default: backup]")
@flag(
    "emulated-version",
    STRING,
    DEFAULT_SERVER_VERSION.short,
    f"version of etcd that the image emulates  [default: {DEFAULT_SERVER_VERSION.short}]",
    choices=EMULATED_MINORS,
)
@file_flags
def containerfile(call: Call) -> None:
    version = server_version(call.text("emulated-version"))
    text = containerfile_text(call.text("base"), call.text("extras"), version)
    following = (
        f"podman build --file=Containerfile --tag={image_name(version)} ., in a clone of Kvorum"
    )
    hand_out(call, "Containerfile", text, following=following)


def _hand_out_start(
    call: Call,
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
    scheme = "http" if call.on("insecure") else "https"
    members = dict(_member(word, scheme) for word in call.own_words or EXAMPLE)
    name = call.text("name") or next(iter(members))
    if name not in members:
        raise CommandError(Outcome.WRONG_USE, f"--name must be one of {', '.join(members)}")
    url = members[name]
    start = Start(
        name=name,
        peer_urls=(url,),
        client_urls=(client_url_beside(url),),
        initial_cluster=",".join(f"{name}={url}" for name, url in members.items()),
        initial_cluster_state="new",
        data_dir=call.text("data-dir"),
        extra_flags=(
            *(() if call.on("insecure") else tls_flags_of(name)),
            *call.words_to_pass_on,
        ),
        bin=bin,
        user=user,
        image=image,
        is_36=is_36,
    )
    words = start.pod_words() if form == "pod" else start.words()
    if call.words_to_pass_on:
        _check_flags(words[1:])
    check_absolute_paths(words)
    with usage_errors():
        text = start.text(form)
    example_of = "" if call.own_words else "who the members are: NAME=ADDRESS..."
    hand_out(call, file, text, following=following, example_of=example_of)


def _check_flags(words: Sequence[str]) -> None:
    """Refuse flags with which the member would not start."""
    from kvorum.cli.etcd.flags import Exit, parse_command_line  # noqa: PLC0415 - takes 0.1 s
    from kvorum.config.assemble import assemble  # noqa: PLC0415 - the same

    try:
        line = parse_command_line(words)
        if line.rest:
            raise ConfigError(f"{line.rest[0]!r} is no flag of etcd")
        assemble(line.given)
    except (ConfigError, Exit) as error:
        raise CommandError(Outcome.WRONG_USE, str(error).partition("\n")[0]) from None


def _member(word: str, scheme: str) -> tuple[str, str]:
    """Name and peer URL of `NAME=ADDRESS`."""
    name, _, address = word.partition("=")
    if not name or not address or {*address} & {*"/,="}:
        raise CommandError(Outcome.WRONG_USE, f"{word!r}: say NAME=ADDRESS, as m1=10.0.0.1")
    host = f"[{address}]" if ":" in address else address
    try:
        return name, check_urls([f"{scheme}://{host}:{PEER_PORT}"])[0]
    except ConfigError as error:
        raise CommandError(Outcome.WRONG_USE, f"address of {name}: {error}") from None
