"""DNS SRV discovery for the gateway and the gRPC proxy (`--discovery-srv`).

DNS responses can be spoofed. Unless `--insecure-discovery` is set, an endpoint is used only if it
has a trusted TLS certificate for the domain.

Source: etcd server/etcdmain (log lines).
"""

from typing import Final

from kvorum.client.calls.srv import client_priorities
from kvorum.cluster.urls import split_url
from kvorum.logs.logger import Logger
from kvorum.tls.blocking import check_handshake
from kvorum.tls.info import TlsInfo
lazy from kvorum.tls.contexts import TlsClient
lazy from kvorum.tls.session import Session

HANDSHAKE_S_MAX: Final = 5.0


def discover(
    domain: str, suffix: str, ca_file: str, *, insecure: bool, log: Logger
) -> dict[str, int]:
    """Return the trusted client URLs that `domain` publishes, with their SRV priorities.

    Blocks on DNS lookups and TLS handshakes.

    Args:
        domain: The domain to query.
        suffix: `--discovery-srv-name`.
        ca_file: The CAs to trust. If empty, the system's.
        insecure: Accept all endpoints without verification.
        log: Receives the results.

    Raises:
        ConfigError: There are no records, or the CA file is unreadable.
    """
    found = client_priorities(domain, suffix)
    log.info("discovered cluster from SRV", srv_server=domain, endpoints=list(found))
    if insecure:
        return found
    log.info("validating discovered SRV endpoints", srv_server=domain, endpoints=list(found))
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
        raise ConnectionError("the endpoint does not use TLS; --insecure-discovery allows that")
    place = split_url(url)
    check_handshake((place.host, place.port), session, HANDSHAKE_S_MAX)
