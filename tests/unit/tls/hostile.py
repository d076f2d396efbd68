"""Chains, names and handshake messages that are built to be expensive to reject."""

from collections.abc import Callable
from dataclasses import replace
from functools import cache
from random import Random

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from kvorum.tls import der
from tests.support.chains import (
    Template,
    authority,
    encode,
    integer,
    key_of,
    member,
    name,
    oid,
    sequence,
)

CHAIN_BYTES = 98_000
"""Just below what OpenSSL takes."""
EC_KEY = oid("1.2.840.10045.2.1")
FORGER = authority("forger", "ed25519")
SAN, CONSTRAINTS, USAGES, POLICIES = (f"2.5.29.{number}" for number in (17, 30, 37, 32))
KINDS = ("p256", "p384", "p521", "ed25519", "rsa2048")


def with_field(cert: bytes, index: int, value: bytes) -> bytes:
    """Replace a field of a version 3 certificate, which invalidates its signature."""
    signed, *rest = der.sequence(cert)
    fields = [field.encode() for field in der.split(signed.value)]
    fields[index] = value
    return sequence(sequence(*fields), *(part.encode() for part in rest))


def with_key(cert: bytes, key: bytes) -> bytes:
    return with_field(cert, 6, key)


def rsa_key(rng: Random, bits: int, exponent_bits: int) -> bytes:
    modulus = rng.getrandbits(bits) | 255 << bits - 8 | 1
    exponent = rng.getrandbits(exponent_bits) | 1 << exponent_bits - 1 | 1
    numbers = sequence(integer(modulus), integer(exponent))
    return sequence(sequence(oid("1.2.840.113549.1.1.1"), encode(5)), encode(3, b"\0", numbers))


def compressed_key() -> bytes:
    """Decoding it takes a square root, which is slow on P-224."""
    key = ec.derive_private_key(7, ec.SECP224R1()).public_key()
    point = key.public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
    return sequence(sequence(EC_KEY, oid("1.3.132.0.33")), encode(3, b"\0", point))


@cache
def explicit_key() -> bytes:
    """A curve over a prime for which a square root is slower still."""
    prime = next(p for k in range(3, 9999, 2) if pow(2, (p := (k << 630) + 1) - 1, p) == 1)
    size = (prime.bit_length() + 7) // 8
    point = b"\2" + (1).to_bytes(size)
    parameters = sequence(
        integer(1),
        sequence(oid("1.2.840.10045.1.1"), integer(prime)),
        sequence(encode(4, b"\1"), encode(4, (123456789**2 - 2).to_bytes(size))),
        encode(4, point),
        integer(prime),
    )
    return sequence(sequence(EC_KEY, parameters), encode(3, b"\0", point))


def fitting(chain: list[bytes]) -> list[bytes]:
    while sum(len(cert) + 5 for cert in chain) > CHAIN_BYTES:
        chain.pop()
    return chain


def _count(rng: Random) -> int:
    return rng.choice((7, 100, 127, 127, 500))


def costly_keys(rng: Random, _ca: Template) -> list[bytes]:
    """CAs of the leaf's issuer, each with a key that is slow to load or to use."""
    sizes = ((3072, 3070), (3072, 63), (8192, 31), (8192, 63), (16384, 17))
    key = rng.choice([compressed_key(), explicit_key(), *(rsa_key(rng, *size) for size in sizes)])
    count = 1 if key == explicit_key() else _count(rng)  # the sender has to load them too
    issuer = authority("x", "rsa2048")
    leaf = member().signed_by(issuer)
    signed, algorithm, _ = (part.encode() for part in der.sequence(leaf))
    signature = encode(3, b"\0", rng.randbytes(rng.choice((384, 1024))))
    ca = with_key(issuer.signed_by(replace(FORGER, subject=issuer.subject)), key)
    cas = [with_field(ca, 1, integer(serial)) for serial in range(count)]
    return fitting([sequence(signed, algorithm, signature), *cas])


def forged_intermediates(rng: Random, ca: Template) -> list[bytes]:
    """CAs that name the trusted CA as their issuer, signed by another key of its type."""
    kind = next(kind for kind in KINDS if key_of(kind, hash("ca")) is ca.key)
    issuer = authority("x", rng.choice(KINDS))
    forged = issuer.signed_by(replace(ca, key=key_of(kind, 77)))
    cas = [with_field(forged, 1, integer(serial)) for serial in range(_count(rng))]
    return fitting([member().signed_by(issuer), *cas])


def deep_or_cyclic(rng: Random, ca: Template) -> list[bytes]:
    """Valid signatures that lead to the trusted CA's name, or in circles."""
    kind, names = rng.choice(KINDS[:3]), rng.choice((1, 2, 10, 999))
    cas = [
        replace(authority("x", kind), subject=name(f"x{number % names}"), serial=number)
        for number in range(min(_count(rng), 127))
    ]
    top = rng.choice((cas[0], replace(FORGER, subject=ca.subject)))
    path = [member(), *cas, top]
    return fitting([cert.signed_by(path[index + 1]) for index, cert in enumerate(path[:-1])])


def below_a_leaf(rng: Random, ca: Template) -> list[bytes]:
    """A deep chain that a user has signed with a trusted certificate, which is no CA."""
    user = replace(member("p521"), subject=name("user"))
    cas = [
        replace(authority("x", "p521"), subject=name(f"x{n}")) for n in range(rng.choice((1, 98)))
    ]
    path = [member(), *cas, user, ca]
    return fitting([cert.signed_by(path[index + 1]) for index, cert in enumerate(path[:-1])])


def hostile_name(rng: Random, size: int) -> bytes:
    text = rng.choice(("\1", "\n", '"', "\\", "\u2028", "\U000e0001", "\U0001f600", "\x1b[2J", "a"))
    attribute = sequence(oid("2.5.4.11"), encode(0x0C, text.encode()))
    return rng.choice(
        (
            name(text * (size // len(text.encode()))),
            sequence(encode(0x31, attribute) * (size // (len(attribute) + 2))),
            sequence(encode(0x31, attribute * (size // len(attribute)))),
        )
    )


def long_names(rng: Random, ca: Template) -> list[bytes]:
    """A long issuer or subject, also of a CA."""
    long = replace(FORGER, subject=hostile_name(rng, rng.choice((300, 1900, 30_000))))
    return rng.choice(
        (
            [member().signed_by(replace(FORGER, subject=hostile_name(rng, 95_000)))],
            [replace(member(), subject=hostile_name(rng, 95_000)).signed_by(FORGER)],
            [member().signed_by(long)],
            [member().signed_by(long), long.signed_by(long)],
            [member().signed_by(long), long.signed_by(replace(FORGER, subject=ca.subject))],
        )
    )


def large_extensions(rng: Random, ca: Template) -> list[bytes]:
    """Thousands of names, usages, policies or extensions."""
    dotted, item = rng.choice(
        (
            (SAN, encode(der.DNS_NAME)),
            (SAN, encode(der.IP_ADDRESS, bytes(4))),
            (SAN, encode(der.URI, b"a://b")),
            (USAGES, oid("1.2")),
            (POLICIES, sequence(oid("1.2"))),
            ("", b""),
        )
    )
    extensions = {dotted: (None, sequence(item * (95_000 // len(item))))} if item else {}
    extensions = extensions or {f"1.2.{number}": (None, b"") for number in range(10_000)}
    forger = rng.choice((FORGER, replace(FORGER, subject=ca.subject)))
    return [replace(member(), extensions=extensions).signed_by(forger)]


def many_constraints(rng: Random, _ca: Template) -> list[bytes]:
    """Names against name constraints, just below and far above OpenSSL's limit on the product."""
    names, subtrees = rng.choice(((1000, 1000), (4000, 250), (3000, 3000)))
    tag, suffix = rng.choice(((der.DNS_NAME, b".test"), (der.EMAIL, b"@test")))
    excluded = (sequence(encode(tag, b"b%04d" % n + suffix)) for n in range(subtrees))
    issuer = authority("x")
    issuer.extensions[CONSTRAINTS] = True, sequence(encode(0xA1, *excluded))
    leaf = member()
    leaf.extensions[SAN] = (
        None,
        sequence(*(encode(tag, b"a%04d" % n + suffix) for n in range(names))),
    )
    return [leaf.signed_by(issuer), issuer.signed_by(rng.choice((issuer, FORGER)))]


def small_constraints(rng: Random, _ca: Template) -> list[bytes]:
    """As many comparisons as fit in a chain that OpenSSL gets unverified."""
    names = rng.randrange(200, 600)
    issuer, leaf = authority("x"), member()
    excluded = sequence(encode(der.DNS_NAME, b"b")) * ((3300 - 3 * names) // 5)
    issuer.extensions[CONSTRAINTS] = True, sequence(encode(0xA1, excluded))
    leaf.extensions[SAN] = None, sequence(encode(der.DNS_NAME, b"a") * names)
    return [leaf.signed_by(issuer), issuer.signed_by(issuer)]


CHAINS: tuple[Callable[[Random, Template], list[bytes]], ...] = (
    costly_keys,
    forged_intermediates,
    deep_or_cyclic,
    below_a_leaf,
    long_names,
    large_extensions,
    many_constraints,
    small_constraints,
)
"""Each returns an invalid chain for the key of `member()`, given the trusted CA."""


def vector(width: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    return len(content).to_bytes(width) + content


def records(messages: bytes, size: int = 16_384) -> bytes:
    starts = range(0, len(messages), size)
    return b"".join(b"\x16\3\3" + vector(2, messages[start : start + size]) for start in starts)


def _hello(extensions: dict[int, bytes]) -> bytes:
    body = b"\3\3" + bytes(32) + vector(1) + vector(2, b"\x13\1\xc0\x2b") + vector(1, b"\0")
    body += vector(2, *(kind.to_bytes(2) + vector(2, value) for kind, value in extensions.items()))
    return b"\1" + vector(3, body)


def without_key(chain: list[bytes]) -> bytes:
    """Return the records of a TLS 1.2 client that presents `chain` with a wrong signature."""
    hello = _hello({10: vector(2, b"\0\x1d\0\x17"), 13: vector(2, b"\4\3")})
    certificates = b"\x0b" + vector(3, vector(3, *(vector(3, cert) for cert in chain)))
    key_exchange = b"\x10" + vector(3, vector(1, bytes(range(32))))
    signature = b"\x0f" + vector(3, b"\4\3", vector(2, sequence(integer(1), integer(1))))
    return records(hello) + records(certificates) + records(key_exchange + signature)


def client_hello(rng: Random) -> bytes:
    """Return the records of a ClientHello with a long list, or in tiny fragments."""
    size = rng.choice((16_000, 64_000, 64_000))
    x25519 = b"\0\x1d"
    extensions = {
        10: vector(2, x25519, b"\0\x17"),
        13: vector(2, b"\4\3"),
        43: vector(1, rng.choice((b"\3\3", b"\3\4"))),
        45: vector(1, b"\1"),
        51: vector(2, x25519, vector(2, rng.randbytes(32))),
    }
    numbers = [(1000 + number).to_bytes(2) for number in range(size // 8)]
    tickets = size // 200
    extensions |= rng.choice(
        (
            {0: vector(2, b"\0", vector(2, b"\n" * rng.choice((250, size))))},
            {16: vector(2, b"\1x" * (size // 2))},
            {16: vector(2, b"\3\2h2" * (size // 4), b"\x08http/1.1")},
            {13: vector(2, *numbers * 4, b"\4\3")},
            {10: vector(2, *numbers * 4, x25519)},
            {10: vector(2, *numbers), 51: vector(2, *(n + vector(2, b"k") for n in numbers))},
            {47: vector(2, vector(2, sequence()) * (size // 4))},
            {
                41: vector(2, (vector(2, b"t") + bytes(4)) * (size // 7))
                + vector(2, vector(1, bytes(32)))
            },
            {
                41: vector(2, (vector(2, bytes(160)) + bytes(4)) * tickets)
                + vector(2, vector(1, bytes(32)) * tickets)
            },
            dict.fromkeys(range(1000, 1000 + size // 4), b""),
        )
    )
    return records(_hello(extensions), rng.choice((16_384, 16_384, 16_384, 40, 1)))
