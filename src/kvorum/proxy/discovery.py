"""The members of a cluster by DNS, as a gateway and a proxy look for them (`--discovery-srv`).

Anybody may answer for a name server. So only members are taken that speak TLS, and whose
certificate is of a trusted CA and good for the domain, unless that is switched off.

Source: etcd server/etcdmain (lines of the log).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvorum.client.calls.srv import client_priorities
from kvorum.cluster.urls import split_url
from kvorum.logs.logger import Logger
from kvorum.tls.blocking import shake_hands
from kvorum.tls.info import TlsInfo

if TYPE_CHECKING:
    from kvorum.tls.session import Session

HANDSHAKE_S_MAX: Final = 5.0


def discover(
    domain: str, suffix: str, ca_file: str, *, insecure: bool, log: Logger
) -> dict[str, int]:
    """URLs of the members that `domain` names, and their priorities; empty: none can be trusted.

    Blocks while names are looked up and members are connected to.

    Args:
        domain: whose records are read.
        suffix: `--discovery-srv-name`.
        ca_file: CAs of the members; empty: those that the system trusts.
        insecure: take all, unseen.
        log: told what was found.

    Raises:
        ConfigError: there are no records, or the CAs cannot be read.
    """
    found = client_priorities(domain, suffix)
    log.info("discovered cluster from SRV", srv_server=domain, endpoints=list(found))
    if insecure:
        return found
    log.info("validating discovered SRV endpoints", srv_server=domain, endpoints=list(found))
    from kvorum.tls.contexts import TlsClient  # noqa: PLC0415 - 100 ms that only TLS needs

    tls = TlsClient(TlsInfo(trusted_ca_file=ca_file), log)
    good = {}
    for url, priority in found.items():
        try:
            _check(url, tls.session(domain))
        except OSError as error:
            log.warn(
                "failed to validate discovered endpoints",
                srv_server=domain,
                endpoint=url,
                error=error,
            )
        else:
            good[url] = priority
    log.info("using validated discovered SRV endpoints", srv_server=domain, endpoints=list(good))
    return good


def _check(url: str, session: Session) -> None:
    """Raise OSError unless the member at `url` has a certificate that `session` accepts."""
    if not url.startswith("https://"):
        raise ConnectionError("it does not speak TLS; --insecure-discovery would take it")
    place = split_url(url)
    shake_hands((place.host, place.port), session, HANDSHAKE_S_MAX)
