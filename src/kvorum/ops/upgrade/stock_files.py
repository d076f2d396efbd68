"""Finds the key, certificate and CRL files that Kvorum reads and stock etcd does not.

Kvorum takes whatever OpenSSL can load. Go takes a few encodings, and for a JWT only in a file's
first PEM block. So the checks list what Go accepts, and reject everything else: a list of known
flaws would let unknown ones through.

Source: Go crypto/x509, encoding/pem; golang-jwt; tried with 3.4.23, 3.5.36, 3.6.16 and 3.7.5.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from kvorum.auth.options import METHODS, SECRET, parse_auth_token
from kvorum.proto.versions import Version
from kvorum.tls import der
from kvorum.tls.blocks import decode, private_key_block, read_file, read_private_key
from kvorum.tls.pem import read_key, read_public_key

NEWER_PARSERS_SINCE: Final = Version(3, 6)
"""Stock has EdDSA and reads PKCS #1 public keys, but takes only a DER CRL of version 2."""

_BLOCK_AFTER_BOM: Final = b"\xef\xbb\xbf-----BEGIN "

_Check = Callable[[Path, Version], str]
"""Returns what is wrong with a file for a version of stock, or ""."""


def find_unreadable(
    values: Mapping[str, str], version: Version, resolve: Callable[[str], Path]
) -> Iterator[str]:
    """Name each file that this version of stock would fail on, and the remedy.

    `values` has a member's settings by flag name. `resolve` makes a path of the member valid here.

    Raises:
        ConfigError: Kvorum cannot read a file either.
    """
    files = [
        (name, path, check)
        for name, path in values.items()
        for suffix, check in _TLS_CHECKS.items()
        if name.endswith(suffix)
    ]
    token = values.get("auth-token", "")
    if any(option.count("=") > 1 for option in token.split(",")):
        yield "--auth-token: a value has an equals sign (rename the file)"
    if (jwt := parse_auth_token(token)) and METHODS[jwt.method] != SECRET:
        if jwt.method == "EdDSA" and version < NEWER_PARSERS_SINCE:
            yield f"--auth-token: EdDSA needs etcd {NEWER_PARSERS_SINCE.short}"
        files.append(("auth-token", jwt.priv_key, _check_jwt_private_key))
        files.append(("auth-token", jwt.pub_key, _check_jwt_public_key))
    for name, path, check in files:
        if not (path and (content := read_file(resolve(path)))):
            continue
        if _BLOCK_AFTER_BOM in content:
            yield f"--{name}: {path} has a byte order mark (remove the mark)"
        elif problem := check(resolve(path), version):
            yield f"--{name}: {path} {problem}"


def _check_jwt_private_key(path: Path, version: Version) -> str:
    problem = _check_private_key(path, version)
    first = next(decode(read_file(path)))
    try:
        private_key_block(first.content)
    except ValueError:
        return f"has a block {first.label} before the key (remove that block)"
    return problem


def _check_private_key(path: Path, _version: Version) -> str:
    """Go needs the usual identifier: a curve's name, not its numbers, and RSA, not RSA-PSS."""
    block, key = read_private_key(path, any_label=True), read_key(path, any_label=True)
    public = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    algorithm = der.split(der.sequence(public)[0].value)
    identifier = [field for field in algorithm if field.tag == der.OID][-1]
    if block.label == "RSA PRIVATE KEY" or identifier.encode() in block.content:
        return ""  # PKCS #1 has no identifier
    if isinstance(key, rsa.RSAPrivateKey):
        return "is an RSA-PSS key (use a plain RSA key)"
    return "does not name its curve (convert it with `openssl ec -param_enc named_curve`)"


def _check_jwt_public_key(path: Path, version: Version) -> str:
    key, first = read_public_key(path), next(decode(read_file(path)))
    usual = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    if first.content == usual:
        return ""
    if not isinstance(key, ed25519.Ed25519PublicKey) and _certified_key(first.content) == usual:
        return ""
    takes_pkcs1 = isinstance(key, rsa.RSAPublicKey) and version >= NEWER_PARSERS_SINCE
    if takes_pkcs1 and first.content == key.public_bytes(Encoding.DER, PublicFormat.PKCS1):
        return ""
    return (
        f"begins with a block {first.label} that is not a plain public key (it needs a PUBLIC KEY: "
        "not compressed, with a named curve, and not for RSA-PSS)"
    )


def _check_authorities(path: Path, _version: Version) -> str:
    for block in decode(read_file(path)):
        if not _certified_key(block.content):
            return f"has a block {block.label} that is not a certificate (remove that block)"
    return ""


def _check_crl(path: Path, version: Version) -> str:
    """Stock starts with a CRL that it cannot parse, but then drops every connection."""
    if version < NEWER_PARSERS_SINCE:
        return ""
    try:
        first_field = der.sequence(der.sequence(read_file(path))[0].encode())[0]
    except ValueError, IndexError:
        return "is not DER (convert it with `openssl crl -outform DER`)"
    if first_field.tag != der.INTEGER:  # version 1 omits its number
        return "is a CRL of version 1 (issue it with a CRL number)"
    return ""


def _certified_key(content: bytes) -> bytes:
    """Return a certificate's public key, or b"" if `content` is no certificate."""
    with suppress(ValueError):
        return der.Outline(content).public_key
    return b""


_TLS_CHECKS: Final[Mapping[str, _Check]] = {
    "cert-file": lambda _path, _version: "",  # Go skips other blocks, as Kvorum does
    "key-file": _check_private_key,
    "ca-file": _check_authorities,
    "crl-file": _check_crl,
}
"""By the end of a flag's name."""
