"""`kvorum pki show`: inspect certificates in files and on servers."""

from pathlib import Path
from urllib.parse import urlsplit

from kvorum.cli.kvorum.commands.pki.flags import (
    days_left,
    inspect_file,
    output_flag,
    show_certificates,
    translate_errors,
)
from kvorum.cli.kvorum.root import PKI
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.pflag import INT64, PATH
from kvorum.logs.logger import NO_LOG
from kvorum.ops.operation.output import pluralize
from kvorum.tls.alerts import RejectedError
from kvorum.tls.blocking import check_handshake
from kvorum.tls.contexts import TlsClient, load_trust
from kvorum.tls.info import TlsInfo
from kvorum.tls.inspection import Certificate, inspect
from kvorum.tls.pem import key_path_of, parse_cert
from kvorum.tls.trust import SERVER_AUTH
from kvorum.tls.verifier import Verifier

CONNECT_S_MAX = 10.0
CLIENT_PORT = 2379


@PKI.command(
    "show",
    "FILE|URL...",
    """\
The exit code is 1 if there is a problem: a certificate would be rejected, or its key does not match
or is readable by other users.

  kvorum pki show pki/*.crt
  kvorum pki show https://10.0.0.1:2379 --cacert=pki/ca.crt
  kvorum pki show pki/*.crt --days-left=30 --output=json    # for a monitoring check
""",
)
@flag(
    "cacert", PATH, "", "the CAs to trust  [default: ca.crt next to a FILE; the system's for URLs]"
)
@flag("cert", PATH, "", "client certificate, for a URL that requires one")
@flag("key", PATH, "", "its key  [default: the .key file next to it]")
@flag("days-left", INT64, 0, "report a problem if a certificate expires in fewer days than this")
@output_flag
def show(call: Context) -> None:
    if not call.args:
        raise bad_args(
            "missing argument: `kvorum pki show FILE` or `kvorum pki show https://HOST:PORT`"
        )
    ca = Path(call.get_str("cacert")) if call.get_str("cacert") else None
    certs: list[Certificate] = []
    with translate_errors(call):
        for word in call.args:
            certs += (
                [_fetch_certificate(word, call)] if "://" in word else inspect_file(Path(word), ca)
            )
    certs = [_check_expiry(cert, call.get_int("days-left")) for cert in certs]
    show_certificates(call, certs)
    if any(cert.problems for cert in certs):
        raise CommandError(Exit.ERROR, text=None)


def _check_expiry(cert: Certificate, min_days: int) -> Certificate:
    if not 0 <= days_left(cert) < min_days:
        return cert
    return cert.with_problems([f"it expires in {pluralize(days_left(cert), 'day')}"])


def _fetch_certificate(url: str, call: Context) -> Certificate:
    """Fetch a server's certificate and verify it as a client would."""
    parts = urlsplit(url)
    try:
        port = parts.port or CLIENT_PORT
    except ValueError:
        port = 0
    if parts.scheme != "https" or not parts.hostname or not port:
        raise bad_args(f"{url}: only https://HOST:PORT has a certificate")
    host = parts.hostname
    cert, key = call.get_str("cert"), call.get_str("key")
    if cert:
        key = key or str(key_path_of(Path(cert)))
    trust, _ = load_trust(call.get_str("cacert"))
    # A server that is rejected does not get our certificate, and its own can still be shown.
    info = TlsInfo(
        cert_file=cert, key_file=key if cert else "", trusted_ca_file=call.get_str("cacert")
    )
    session = TlsClient(info, NO_LOG).session(host)
    try:
        check_handshake((host, port), session, CONNECT_S_MAX)
    except RejectedError as error:
        if not session.peer_chain():
            raise CommandError(Exit.ERROR, f"{host}:{port}: {error}") from None
    except OSError as error:
        if "tls: " not in str(error):
            raise CommandError(Exit.ERROR, f"{host}:{port}: {error}") from None
        raise CommandError(
            Exit.ERROR,
            f"{host}:{port} rejected the TLS handshake ({error}); if it requires a client "
            "certificate, pass --cert and --key",
        ) from None
    chain = session.peer_chain()
    served = inspect(url, [parse_cert(chain[0], f"{host}:{port}")], trusted=None)
    try:
        Verifier(trust, SERVER_AUTH).verify(chain, is_resumed=False).check_host(host)
    except PermissionError as error:
        if str(error) not in served.problems:
            return served.with_problems([f"clients reject it: {error}"])
    return served
