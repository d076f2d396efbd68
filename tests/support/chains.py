"""Random certificate chains, valid and not, and PEM files in the forms that Go reads.

Certificates are encoded here, because `cryptography` refuses to build many of them.
"""

import base64
import textwrap
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import cache
from ipaddress import ip_address, ip_network
from random import Random
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from kvorum.tls.der import Element

SERVER, CLIENT, CODE, ANY = (*(f"1.3.6.1.5.5.7.3.{n}" for n in (1, 2, 3)), "2.5.29.37.0")
HERE = [x509.IPAddress(ip_address("127.0.0.1")), x509.DNSName("localhost")]
KEYS = {
    "p256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "p384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "p521": lambda: ec.generate_private_key(ec.SECP521R1()),
    "ed25519": ed25519.Ed25519PrivateKey.generate,
    "rsa1024": lambda: rsa.generate_private_key(65537, 1024),
    "rsa2048": lambda: rsa.generate_private_key(65537, 2048),
    "ed448": ed448.Ed448PrivateKey.generate,
}
DNS_NAMES = (
    *("pod.store", "*.store", "POD.Store", "pod.store.", "*.store.test", "db_1.store.test"),
    *("p*.store", "*", "*.*.test", "a.b.store", "store", "LOCALHOST", "localhost.", "other.test"),
)
OTHER_NAMES = (
    x509.IPAddress(ip_address("10.0.0.1")),
    x509.IPAddress(ip_address("::1")),
    x509.RFC822Name("ops@store"),
    x509.RFC822Name("ops@mail.store"),
    x509.UniformResourceIdentifier("spiffe://store/etcd"),
    x509.UniformResourceIdentifier("spiffe://eu.store/etcd"),
    x509.UniformResourceIdentifier("urn:etcd"),
    x509.RegisteredID(x509.ObjectIdentifier("1.2.3")),
)
SUBTREES = (
    *map(x509.DNSName, ("localhost", "store", ".store", "pod.store", "test", "STORE.test")),
    *(x509.IPAddress(ip_network(net)) for net in ("127.0.0.0/8", "10.0.0.0/8", "::/0")),
    *map(x509.RFC822Name, ("store", ".store", "ops@store")),
    *map(x509.UniformResourceIdentifier, ("store", ".store")),
    x509.DirectoryName(x509.Name.from_rfc4514_string("O=elsewhere")),
)


@cache
def key_of(kind: str, number: int) -> Any:
    return KEYS[kind]()


def encode(tag: int, *parts: bytes) -> bytes:
    return Element(tag, b"".join(parts)).encode()


def sequence(*parts: bytes) -> bytes:
    return encode(0x30, *parts)


def oid(dotted: str) -> bytes:
    return x509.ExtendedKeyUsage([x509.ObjectIdentifier(dotted)]).public_bytes()[2:]


def integer(number: int) -> bytes:
    return encode(2, number.to_bytes(number.bit_length() // 8 + 1, signed=True))


def name(common_name: str, country: str = "DE", tag: int = 0x0C) -> bytes:
    pairs = (("2.5.4.6", 0x13, country), ("2.5.4.3", tag, common_name))
    return sequence(*(encode(0x31, sequence(oid(o), encode(t, v.encode()))) for o, t, v in pairs))


@dataclass
class Template:
    """A certificate before it is signed."""

    subject: bytes
    key: Any
    version: int = 3
    serial: int = 1
    days: tuple[int, int] = (-9, 30)
    digest: str = "sha256"
    extensions: dict[str, tuple[bool | None, bytes]] = field(default_factory=dict)
    """Whether each is critical (None: left out, as DER demands for False), and its value."""

    def add(self, extension: x509.ExtensionType, critical: bool | None = None) -> Template:
        self.extensions[extension.oid.dotted_string] = critical, extension.public_bytes()
        return self

    def signed_by(self, issuer: Template) -> bytes:
        algorithm, arguments = _algorithm(issuer.key, self.digest)
        times = (datetime.now(UTC) + timedelta(days=days) for days in self.days)
        extensions = [
            sequence(
                oid(dotted),
                b"" if critical is None else encode(1, bytes([255 * critical])),
                encode(4, value),
            )
            for dotted, (critical, value) in self.extensions.items()
        ]
        signed = sequence(
            encode(0xA0, integer(2)) if self.version == 3 else b"",
            integer(self.serial),
            algorithm,
            issuer.subject,
            sequence(*map(_time, times)),
            self.subject,
            self.key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo),
            encode(0xA3, sequence(*extensions)) if extensions and self.version == 3 else b"",
        )
        return sequence(signed, algorithm, encode(3, b"\0", issuer.key.sign(signed, *arguments)))


def _time(time: datetime) -> bytes:
    if 1950 <= time.year < 2050:
        return encode(0x17, f"{time:%y%m%d%H%M%SZ}".encode())
    return encode(0x18, f"{time:%Y%m%d%H%M%SZ}".encode())


def _algorithm(key: Any, digest: str) -> tuple[bytes, tuple[Any, ...]]:
    """Return the AlgorithmIdentifier, and the arguments of `key.sign`."""
    hashing = getattr(hashes, digest.replace("pss", "sha256").upper())()
    if isinstance(key, ec.EllipticCurvePrivateKey):
        arc = {"sha1": "1", "sha224": "3.1", "sha256": "3.2", "sha512": "3.4"}[hashing.name]
        return sequence(oid(f"1.2.840.10045.4.{arc}")), (ec.ECDSA(hashing),)
    if not isinstance(key, rsa.RSAPrivateKey):
        return sequence(
            oid(f"1.3.101.{113 if isinstance(key, ed448.Ed448PrivateKey) else 112}")
        ), ()
    if digest == "pss":
        sha256 = sequence(oid("2.16.840.1.101.3.4.2.1"), encode(5))
        mask = sequence(oid("1.2.840.113549.1.1.8"), sha256)
        parameters = sequence(encode(0xA0, sha256), encode(0xA1, mask), encode(0xA2, integer(32)))
        pss = padding.PSS(padding.MGF1(hashing), 32)
        return sequence(oid("1.2.840.113549.1.1.10"), parameters), (pss, hashing)
    number = {"sha1": 5, "sha224": 14, "sha256": 11, "sha512": 13}[digest]
    return sequence(oid(f"1.2.840.113549.1.1.{number}"), encode(5)), (padding.PKCS1v15(), hashing)


def authority(common_name: str, kind: str = "p256", **more: Any) -> Template:
    template = Template(name(common_name), key_of(kind, hash(common_name)), **more)
    return template.add(x509.BasicConstraints(ca=True, path_length=None), critical=True)


def member(kind: str = "p256", **more: Any) -> Template:
    return Template(name("member"), key_of(kind, 0), **more).add(x509.SubjectAlternativeName(HERE))


@dataclass
class Case:
    """What one side presents, and what the other trusts for it."""

    key: Any
    chain: list[bytes]
    trusted: list[bytes]


def random_case(rng: Random, label: str) -> Case:
    """Return a chain whose names begin with `label`. About every second one is valid."""
    path = [_random_template(rng, f"{label} 0", depth=0)]
    for depth in range(1, rng.choice((1, 2, 2, 2, 2, 3, 3, 4))):
        path.append(_random_template(rng, f"{label} {depth}", depth=depth))
        if rng.random() < 0.1:
            path[-2].subject = path[-1].subject
    for template, issuer in zip(path, [*path[1:], path[-1]], strict=True):
        _add_identifiers(rng, template, issuer)
    certs, decoys = [], []
    for template, issuer in zip(path, [*path[1:], path[-1]], strict=True):
        forger = replace(issuer, key=key_of("p256", 99))
        misspelled = replace(issuer, subject=issuer.subject.replace(b"DE", b"de"))
        certs.append(template.signed_by(rng.choices((issuer, forger, misspelled), (60, 1, 1))[0]))
        decoys.append([_decoy(rng, template, issuer) for _ in range(rng.choice((0, 0, 1, 2)))])
    anchor = len(path) - 1 if rng.random() < 0.8 else rng.randrange(len(path))
    if not anchor and path[1:] and isinstance(path[1].key, ed448.Ed448PrivateKey):
        anchor = 1  # OpenSSL would not present this leaf to Go, so stock could not judge it
    trusted = [certs[anchor]] * (rng.random() < 0.95) + decoys[anchor]
    sent = [cert for cert in certs[1 : anchor + rng.randrange(2)] if rng.random() < 0.97]
    sent += [cert for some in decoys[1:anchor] for cert in some]
    rng.shuffle(trusted)
    rng.shuffle(sent)
    return Case(path[0].key, [certs[0], *sent], trusted)


def _decoy(rng: Random, template: Template, issuer: Template) -> bytes:
    """Return another certificate of the same name: expired, renewed, restricted or unrelated."""
    other = replace(template, serial=template.serial + 1, extensions=dict(template.extensions))
    kind = rng.randrange(5)
    if kind == 0:
        other.days = (-9, -1)
    elif kind == 1:
        other.days = (-1, 90)
    elif kind == 2:
        other.add(x509.ExtendedKeyUsage([x509.ObjectIdentifier(CODE)]))
    elif kind == 3:
        other.key = key_of("p256", 98)
    return other.signed_by(authority("cross") if kind == 4 else issuer)


def _add_identifiers(rng: Random, template: Template, issuer: Template) -> None:
    if rng.random() < 0.5:
        template.add(x509.SubjectKeyIdentifier.from_public_key(template.key.public_key()))
    right = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key())
    old_name = [x509.DirectoryName(x509.Name.from_rfc4514_string("CN=old"))]
    stale = x509.AuthorityKeyIdentifier(right.key_identifier, old_name, 77)
    wrong = x509.AuthorityKeyIdentifier(b"other", None, None)
    if identifier := rng.choice((None, None, None, right, right, stale, wrong)):
        template.add(identifier)


def _random_template(rng: Random, common_name: str, depth: int) -> Template:
    def chance(percent: int) -> bool:
        return rng.random() < percent / 100

    def critical() -> bool | None:
        return rng.choices((None, True, False), (12, 7, 1))[0]

    common_name += rng.choice(("", "", ".example.org", "x" * 70))
    template = Template(
        name(common_name, rng.choice(("DE", "DE", "USA")), rng.choice((0x0C, 0x13))),
        key_of(rng.choices(list(KEYS), (40, 6, 4, 10, 6, 10, 1))[0], rng.randrange(4)),
        version=1 if chance(8) else 3,
        serial=rng.choice((0, 1, rng.getrandbits(159), rng.getrandbits(200))),
        days=rng.choices(((-9, 30), (-40_000, 40_000), (-9, -1), (1, 9)), (50, 8, 1, 1))[0],
        digest=rng.choices(("sha256", "sha512", "pss", "sha1", "sha224"), (60, 10, 10, 2, 1))[0],
    )
    if not depth and template.digest == "sha224":
        template.digest = "sha1"  # OpenSSL would not even present it to Go, which does not list it
    if chance(96 if depth else 50):
        is_ca = encode(1, b"\xff") if chance(97 if depth else 20) else b""
        length = integer(rng.randrange(3)) if chance(30) else b""
        is_ca = is_ca or encode(1, b"\0") * chance(20)
        template.extensions["2.5.29.19"] = critical(), sequence(is_ca, length)
    if chance(50):
        usages = (0x04, 0x86, 0x06, 0x86, 0x86, 0x84, 0x80) if depth else (0x80, 0xA0, 0x20, 0x08)
        bits = rng.choice(usages) * chance(95 if depth else 100)
        template.extensions["2.5.29.15"] = critical(), encode(3, bytes((1, bits)))
    if chance(15 if depth else 60):
        both = [SERVER, CLIENT]
        purposes = rng.choice((both, both, both, [ANY], [CODE, ANY], [SERVER], [CLIENT], [CODE]))
        template.add(x509.ExtendedKeyUsage(map(x509.ObjectIdentifier, purposes)), critical())
    if chance(10 if depth else 97):
        names = [host for host in HERE if chance(93)]
        names += map(x509.DNSName, rng.sample(DNS_NAMES, rng.randrange(4)))
        names += rng.sample(OTHER_NAMES, rng.choice((0, 0, 1, 2)))
        template.add(x509.SubjectAlternativeName(names or OTHER_NAMES[-1:]), critical())
    if depth and chance(25):
        some = rng.sample(SUBTREES, rng.randint(1, 3))
        permitted, excluded = rng.choice(((some, None), (None, some), (SUBTREES[:-1], some[:1])))
        template.add(x509.NameConstraints(permitted, excluded), critical())
    if chance(10):  # a Netscape certificate type, a private extension, a policy, "OCSP no check"
        dotted, value = rng.choice(
            (
                ("2.16.840.1.113730.1.1", encode(3, bytes((0, rng.choice((0x40, 0x80, 0x10)))))),
                ("1.3.6.1.4.1.99999.1", encode(5)),
                ("2.5.29.32", sequence(sequence(oid("1.2.3.4")))),
                ("1.3.6.1.5.5.7.48.1.5", encode(5)),
            )
        )
        template.extensions[dotted] = critical(), value
    return template


def pem(label: str, content: bytes, rng: Random | None = None) -> str:
    """Return a block; with `rng`, in one of the forms that Go reads."""
    lines = textwrap.wrap(base64.b64encode(content).decode(), 64)
    before, end = "", "\n"
    if rng is not None:
        lines = textwrap.wrap("".join(lines), rng.choice((64, 64, 7, 76, 9999)))
        lines = [rng.choice(("", "", "", "  ", "\t", "\n")) + line for line in lines]
        lines = rng.choice(([], [], [], ["Comment: renewed in May", ""])) + lines
        before = rng.choice(("", "", "subject=ü\n", "-----BEGIN CERTIFICATE-----\nbroken\n", "\n"))
        end = rng.choice(("\n", "\n", "\r\n", " \n"))
    return before + end.join((f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""))


def certs_pem(certs: list[bytes], rng: Random | None = None) -> str:
    return "".join(pem("CERTIFICATE", cert, rng) for cert in certs)


def key_pem(key: Any, rng: Random | None = None) -> str:
    form, label, before = PrivateFormat.PKCS8, "PRIVATE KEY", ""
    if rng is not None:
        label = rng.choice(("", "RSA ", "EC ", "ED25519 ")) + label
        before = rng.choice(("", pem("EC PARAMETERS", oid("1.2.840.10045.3.1.7"))))
        if hasattr(key, "private_numbers") and rng.random() < 0.5:
            form = PrivateFormat.TraditionalOpenSSL
    return before + pem(label, key.private_bytes(Encoding.DER, form, NoEncryption()), rng)
