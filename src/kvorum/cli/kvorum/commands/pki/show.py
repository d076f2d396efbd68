"""`kvorum pki show`: what certificates say, in files and of servers."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import urlsplit

from kvorum.cli.kvorum.commands.pki.flags import (
    days_left,
    errors_told,
    output_flag,
    seen,
    show_certificates,
)
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.pflag import INT64, PATH
from kvorum.logs.logger import NO_LOG
from kvorum.tls.blocking import shake_hands
from kvorum.tls.contexts import TlsClient, load_trust
from kvorum.tls.info import TlsInfo
from kvorum.tls.inspection import Certificate, inspect
from kvorum.tls.pem import key_path_of, parse_cert
from kvorum.tls.trust import SERVER_AUTH
from kvorum.tls.verifier import Verifier

CONNECT_S_MAX = 10.0
CLIENT_PORT = 2379


@command(
    "show",
    "FILE|URL...",
    "Tell who has a certificate, until when, for which hosts, and what is wrong with it",
    """\
The exit code is 1 when something is wrong: a certificate will not be accepted, or its key is
another's or can be read by others.

  kvorum pki show pki/*.crt
  kvorum pki show https://10.0.0.1:2379 --cacert=pki/ca.crt
  kvorum pki show pki/*.crt --days-left=30 --output=json    # for a check that gives an alarm
""",
)
@flag(
    "cacert", PATH, "", "the CAs to trust  [default: ca.crt beside a FILE; the system's for URLs]"
)
@flag("cert", PATH, "", "a certificate to show to a URL that wants one")
@flag("key", PATH, "", "its key  [default: the .key beside it]")
@flag("days-left", INT64, 0, "it is wrong too that a certificate has fewer days left")
@output_flag
def show(call: Call) -> None:
    if not call.words:
        raise bad_args("say which: `kvorum pki show FILE` or `kvorum pki show https://HOST:PORT`")
    ca = Path(call.text("cacert")) if call.text("cacert") else None
    certs: list[Certificate] = []
    with errors_told(call):
        for word in call.words:
            certs += [_served(word, call)] if "://" in word else seen(Path(word), ca)
    certs = [_with_days(cert, call.number("days-left")) for cert in certs]
    show_certificates(call, certs)
    if any(cert.problems for cert in certs):
        raise CommandError(Exit.ERROR, None)


def _with_days(cert: Certificate, wanted: int) -> Certificate:
    if not 0 <= days_left(cert) < wanted:
        return cert
    return cert.with_problems([f"it ends in {days_left(cert)} days"])


def _served(url: str, call: Call) -> Certificate:
    """The certificate of a server, and what a client says to it."""
    parts = urlsplit(url)
    try:
        port = parts.port or CLIENT_PORT
    except ValueError:
        port = 0
    if parts.scheme != "https" or not parts.hostname or not port:
        raise bad_args(f"{url}: only https://HOST:PORT has a certificate")
    host = parts.hostname
    cert, key = call.text("cert"), call.text("key")
    if cert:
        key = key or str(key_path_of(Path(cert)))
    trust, _ = load_trust(call.text("cacert"))
    # The handshake takes any certificate, so that a bad one can be shown too.
    info = TlsInfo(cert_file=cert, key_file=key if cert else "", is_self_signed=True)
    session = TlsClient(info, NO_LOG).session(host)
    try:
        shake_hands((host, port), session, CONNECT_S_MAX)
    except OSError as error:
        if "tls: " not in str(error):
            raise CommandError(Exit.ERROR, f"{host}:{port}: {error}") from None
        raise CommandError(
            Exit.ERROR,
            f"{host}:{port} refuses the handshake ({error}); "
            "if it wants a client certificate, give --cert and --key",
        ) from None
    chain = session.peer_chain()
    found = inspect(url, [parse_cert(chain[0], f"{host}:{port}")], None)
    try:
        Verifier(trust, SERVER_AUTH).verify(chain, is_resumed=False)[0].check_host(host)
    except PermissionError as error:
        if str(error) not in found.problems:
            return found.with_problems([f"a client refuses it: {error}"])
    return found
