"""JWT key files in the forms that tools and people leave them in."""

from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from random import Random
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from kvorum.auth.options import METHODS, SECRET
from kvorum.tls import der
from kvorum.tls.blocks import Block

LABELS = ("PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY", "PUBLIC KEY", "EC PUBLIC KEY", "KEY")
SECRETS = (b"x", b"secret\n", b"\0\xff" * 99, b"ssh-ed25519 AAAAC3Nz", b'{"kty":"oct","k":"AA"}')


@cache
def key_of(kind: str) -> Any:
    if kind == "RSA":
        return rsa.generate_private_key(65537, 2048)
    if kind == "Ed25519":
        return ed25519.Ed25519PrivateKey.generate()
    return ec.generate_private_key(getattr(ec, kind.upper())())


def write_keys(method: str, folder: Path, random: Random, version: str = "3.6") -> tuple[str, Any]:
    """Write keys in random forms. Return a value of `--auth-token`, and the signing key."""
    kind = METHODS[method]
    if kind == SECRET:
        key = private = random.choice((*SECRETS, _pem(_private_forms("RSA"), random)))
        public = b"ignored"
    else:
        key = key_of(kind)
        private, public = (
            _pem(_private_forms(kind), random),
            _pem(_public_forms(kind, version), random),
        )
    (folder / "key").write_bytes(private)
    (folder / "pub").write_bytes(random.choice((public, public, public, b"")))
    options = [
        f"sign-method={method}",
        f"priv-key={folder}/key",
        random.choice((f"pub-key={folder}/pub",) * 4 + ("pub-key=",)),
        random.choice(("ttl=", "ttl=1h", "issuer=me")),
    ]
    random.shuffle(options)
    return ",".join(("jwt", *options)), key


def _private_forms(kind: str) -> list[bytes]:
    key = key_of(kind)
    pkcs8 = key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    if kind != "Ed25519":
        older = key.private_bytes(Encoding.DER, PrivateFormat.TraditionalOpenSSL, NoEncryption())
        return [pkcs8, older]
    # The second version of PKCS #8 (RFC 5958) adds the public key.
    _, algorithm, private = der.sequence(pkcs8)
    public = der.Element(0x81, b"\0" + key.public_key().public_bytes_raw())
    fields = (der.Element(der.INTEGER, b"\1"), algorithm, private, public)
    return [pkcs8, der.Element(der.SEQUENCE, b"".join(one.encode() for one in fields)).encode()]


def _public_forms(kind: str, version: str) -> list[bytes]:
    key = key_of(kind)
    forms = [key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)]
    if kind == "RSA" and version >= "3.6":
        forms.append(key.public_key().public_bytes(Encoding.DER, PublicFormat.PKCS1))
    if kind != "Ed25519":  # for which stock takes no certificate
        name, past = x509.Name.from_rfc4514_string("CN=issuer"), datetime(2020, 1, 1, tzinfo=UTC)
        builder = x509.CertificateBuilder(name, name, key.public_key(), 1, past, past)
        forms.append(builder.sign(key, hashes.SHA256()).public_bytes(Encoding.DER))
    return forms


def _pem(forms: list[bytes], random: Random) -> bytes:
    text = Block(random.choice(LABELS), random.choice(forms)).encode()
    text = text.replace(b"\n", random.choice((b"\n", b"\r\n", b"\n\n", b" \n")))
    before = random.choice((b"", b"Bag Attributes\n    friendlyName: jwt\n"))
    return before + random.choice((text, text.rstrip(), text + b"a comment\n"))
