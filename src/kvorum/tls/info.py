"""`TlsInfo`: the TLS settings for clients or for peers, like etcd's `transport.TLSInfo`."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsInfo:
    """The TLS files and settings for either client or peer connections."""

    cert_file: str = ""
    """The listeners' certificate. Also used for dialing, unless `client_cert_file` is set."""
    key_file: str = ""
    client_cert_file: str = ""
    client_key_file: str = ""
    trusted_ca_file: str = ""
    """The CAs for verifying the remote side. A listener that has them requires a certificate."""
    crl_file: str = ""
    client_cert_auth: bool = False
    """Require a client certificate. Without `trusted_ca_file`, the system's CAs verify it."""
    allowed_cns: tuple[str, ...] = ()
    """The allowed CNs of the remote side. If empty, any."""
    allowed_hostnames: tuple[str, ...] = ()
    """The remote certificate must be valid for one of these. If empty, any."""
    is_self_signed: bool = False
    """Auto TLS: the certificates are self-signed, so they are not verified."""
    is_for_peers: bool = False
    """A problem of our certificate is only a warning: there may be no peer that rejects it."""
    server_name: str = ""
    """The name to verify when dialing. Defaults to the URL's host."""
    cipher_suites: tuple[str, ...] = ()
    min_version: str = ""
    max_version: str = ""

    @property
    def wants_certificate(self) -> bool:
        """Whether a client certificate is required."""
        return self.client_cert_auth or bool(self.trusted_ca_file)

    @property
    def files(self) -> tuple[str, ...]:
        """The configured certificate, key and CA files."""
        named = (self.cert_file, self.key_file, *self.own_client_pair, self.trusted_ca_file)
        return tuple(filter(None, named))

    @property
    def own_client_pair(self) -> tuple[str, str]:
        """The certificate and key for dialing, or empty strings if there are none."""
        if self.client_cert_file:
            return self.client_cert_file, self.client_key_file
        return self.cert_file, self.key_file

    def __str__(self) -> str:
        """Format the settings as etcd logs them. File names are not secret."""
        wants = str(self.client_cert_auth).lower()
        return (
            f"cert = {self.cert_file}, key = {self.key_file}, client-cert={self.client_cert_file}, "
            f"client-key={self.client_key_file}, trusted-ca = {self.trusted_ca_file}, "
            f"client-cert-auth = {wants}, crl-file = {self.crl_file}"
        )
