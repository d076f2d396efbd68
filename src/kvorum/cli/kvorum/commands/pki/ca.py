"""`kvorum pki init`, `renew`, `revoke` and `rotate-ca`."""

from __future__ import annotations

import shlex
from pathlib import Path

from kvorum.cli.kvorum.commands.pki.flags import (
    days_left,
    errors_told,
    folder_flag,
    opened,
    output_flag,
    seen,
    show_files,
)
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.exits import bad_args
from kvorum.cli.shared.pflag import BOOL, INT64, STRING
from kvorum.tls.authority import Authority
from kvorum.tls.pem import key_path_of
from kvorum.tls.rotation import Rotation

CA_DAYS = 3650

_ca_days_flag = flag("days", INT64, CA_DAYS, f"how long the CA is valid  [default: {CA_DAYS}]")


@command(
    "init",
    "",
    "Make a CA: who has a certificate of it gets in",
    """\
Everybody needs ca.crt. Nobody but you needs ca.key: who has it can let anybody in. ca.crl is the
list of revoked certificates, empty at first; members that are started with --client-crl-file and
--peer-crl-file follow it.

  kvorum pki init
  kvorum pki init --folder=/etc/kubernetes/pki/etcd
""",
    words_count=0,
)
@folder_flag
@flag("common-name", STRING, "etcd-ca", "what the CA is called  [default: etcd-ca]")
@_ca_days_flag
@output_flag
def init(call: Call) -> None:
    folder = Path(call.text("folder"))
    with errors_told(call):
        authority = Authority.create(
            folder, common_name=call.text("common-name"), days=call.number("days")
        )
        authority.revoke([])
        show_files(
            call,
            [authority.cert_path],
            f"Next: kvorum pki issue server NAME=ADDRESS --folder={folder}",
        )


@command(
    "renew",
    "[FILE...]",
    "Renew certificates: the same names, valid from now on",
    """\
Without a FILE, all of the folder are renewed. A running member takes a renewed certificate for its
next connection.

  kvorum pki renew --days-left=30    # for a daily job: only what ends within 30 days
  kvorum pki renew pki/m1.crt --new-key
""",
)
@folder_flag
@flag("days", INT64, 0, "how long they are valid  [default: as long as before]")
@flag("days-left", INT64, None, "renew only those that have fewer days left")
@flag("new-key", BOOL, False, "make a new key too, in the place of the old one")
@output_flag
def renew(call: Call) -> None:
    with errors_told(call):
        authority = opened(call)
        paths = list(map(Path, call.words)) or authority.issued()
        if "days-left" in call.flag_set.changed:
            paths = [one for one in paths if days_left(seen(one)[0]) < call.number("days-left")]
        for path in paths:
            authority.renewable(path)  # all or none
        for path in paths:
            authority.renew(
                path,
                key=key_path_of(path) if call.on("new-key") else None,
                days=call.number("days") or None,
            )
        show_files(call, paths, "Next: copy what was renewed to its place." if paths else "")


@command(
    "revoke",
    "FILE...",
    "Take certificates back: nobody gets in with them any more",
    """\
They are added to ca.crl in the folder of the CA. Copy it to every member; those that were started
with --client-crl-file and --peer-crl-file follow it.

  kvorum pki revoke pki/laptop.crt
""",
)
@folder_flag
@output_flag
def revoke(call: Call) -> None:
    if not call.words:
        raise bad_args("say which: `kvorum pki revoke FILE`")
    paths = list(map(Path, call.words))
    with errors_told(call):
        authority = opened(call)
        authority.revoke(paths)
        show_files(call, paths, f"Next: copy {authority.crl_path} to every member.")


@command(
    "rotate-ca",
    "trust|renew|finish [FILE...]",
    "Replace the CA while everything runs",
    """\
Three steps, in this order. After each, copy what it has changed to where it is used, and go on only
when that is done everywhere. A step that was broken off can be repeated.

  kvorum pki rotate-ca trust     # a new CA is made, ca.crt trusts both
  kvorum pki rotate-ca renew     # all certificates are signed by the new one
  kvorum pki rotate-ca finish    # ca.crt trusts the new one alone

`renew` signs the certificates of the folder. Name those that are elsewhere as FILEs.
""",
)
@folder_flag
@_ca_days_flag
@output_flag
def rotate_ca(call: Call) -> None:
    step, *files = call.words or [""]
    if step not in {"trust", "renew", "finish"} or (files and step != "renew"):
        raise bad_args("say which step: trust, renew (and perhaps FILEs), or finish")
    with errors_told(call):
        authority = opened(call)
        rotation = Rotation(authority.folder)
        ca = authority.cert_path
        again = shlex.join(["kvorum", "pki", "rotate-ca", f"--folder={authority.folder}"])
        match step:
            case "trust":
                rotation.trust(days=call.number("days"))
                show_files(
                    call, [ca], f"Next: copy {ca} to every member and client; then {again} renew"
                )
            case "renew":
                renewed = rotation.renew(map(Path, files))
                show_files(
                    call,
                    renewed,
                    f"Next: copy the certificates to their places; then {again} finish",
                )
            case "finish":
                rotation.finish()
                show_files(call, [ca], f"Next: copy {ca} to every member and client.")
