"""What the commands of `kvorum pki` share: flags, errors, and how certificates are shown."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path

from kvorum.cli.kvorum.runner import show
from kvorum.cli.shared.cobra import Call, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.pflag import PATH, STRING
from kvorum.errors import KvorumError
from kvorum.tls.authority import Authority
from kvorum.tls.inspection import Certificate, inspect, key_problems
from kvorum.tls.pem import key_path_of, read_chain, read_crl
from kvorum.tls.trust import Trust

FORMS = ("text", "json")

folder_flag = flag("folder", PATH, "pki", "where the CA is, ca.crt and ca.key  [default: pki]")
output_flag = flag("output", STRING, FORMS[0], "output: text, json", choices=FORMS)


@contextmanager
def errors_told(call: Call) -> Iterator[None]:
    """Have what goes wrong with files and certificates end the command with its reason."""
    if call.text("output") not in FORMS:  # before anything is changed
        raise bad_args(f"--output must be one of {', '.join(FORMS)}")
    try:
        yield
    except KvorumError as error:
        raise CommandError(Exit.ERROR, str(error)) from None
    except OSError as error:
        raise CommandError(
            Exit.ERROR, f"{error.filename}: {(error.strerror or '').lower()}"
        ) from None


def opened(call: Call) -> Authority:
    """The CA that `--folder` names."""
    folder = Path(call.text("folder"))
    if not (folder / "ca.key").exists():
        raise CommandError(
            Exit.ERROR,
            f"there is no CA in {folder}: `kvorum pki init --folder={folder}` makes one",
        )
    return Authority.open(folder)


def seen(path: Path, ca: Path | None = None) -> list[Certificate]:
    """The certificate in a file; of a file of CAs, all.

    Args:
        path: the file.
        ca: whom to trust; None: the CAs beside the file.
    """
    path.stat()  # a missing file is told as by the other commands
    certs = read_chain(path)
    # kubeadm has the API server's certificate one folder above its CA.
    beside = [path.with_name("ca.crt"), path.parent / "etcd" / "ca.crt"]
    authorities = [one for one in beside if one.exists()] if ca is None else [ca]
    trusted = Trust(cert for one in authorities for cert in read_chain(one, any_label=True))
    revoked = {serial for one in authorities for serial in read_crl(one.with_suffix(".crl"))}
    first = inspect(str(path), certs, trusted, revoked=revoked)
    if first.usages == ("ca",):
        return [inspect(str(path), [cert], trusted, revoked=revoked) for cert in certs]
    key = key_path_of(path)
    problems = key_problems(certs[0], key) if key.exists() else []
    if "server" in first.usages and not first.names:
        problems.append("as a server's it is refused: it names no host (subjectAltName)")
    return [first.with_problems(problems)]


def show_files(call: Call, paths: Iterable[Path], following: str = "") -> None:
    """Show what a command has made; `following`: what to do next."""
    show_certificates(call, [cert for path in paths for cert in seen(path)], following)


def show_certificates(call: Call, certs: Sequence[Certificate], following: str = "") -> None:
    if call.text("output") == "json":
        document = {"certificates": [_fields(cert) for cert in certs], "next": following}
        show(json.dumps(document, indent=1, ensure_ascii=False) + "\n")
        return
    show("".join(map(_text, certs)) + (following and f"\n{following}\n"))


def days_left(cert: Certificate) -> int:
    return (cert.valid_until - datetime.now(UTC)).days


def _fields(cert: Certificate) -> dict[str, object]:
    times = {"valid_from": f"{cert.valid_from:%FT%TZ}", "valid_until": f"{cert.valid_until:%FT%TZ}"}
    return asdict(cert) | times | {"days_left": days_left(cert)}


def _text(cert: Certificate) -> str:
    rows = [
        ("for", f"{cert.common_name} ({', '.join(cert.usages)})"),
        ("hosts", ", ".join(cert.names)),
        ("valid", f"until {cert.valid_until:%F}, {days_left(cert)} days"),
        ("signed by", cert.issuer),
        *(("PROBLEM", problem) for problem in cert.problems),
    ]
    lines = [cert.source, *(f"  {name:10} {text}" for name, text in rows if text)]
    return "".join(f"{_printable(line)}\n" for line in lines)


def _printable(text: str) -> str:
    """Without what would command the terminal: a certificate may come from anybody."""
    return "".join(one if one.isprintable() else "\N{REPLACEMENT CHARACTER}" for one in text)
