"""The keys and signature algorithms that Go accepts in certificates.

Source: Go crypto/x509, crypto/tls, crypto/rsa.
"""

from collections.abc import Sequence
from typing import Final

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import load_der_public_key

from kvorum.tls.der import INTEGER, NULL, OID, Outline, dotted, sequence, split

RSA_BITS_MIN: Final = 1024
RSA_BITS_MAX: Final = 8192
"""Of a certificate that is sent. A trusted CA may have more."""
RSA_EXPONENT_BITS_MAX: Final = 31
UNUSUAL_KEYS_MAX: Final = 8
"""Compressed points and other algorithms in a chain. OpenSSL needs up to 1 ms to decode one."""
SLOW_CHECK_COST: Final = 5
"""A signature check with P-384, P-521 or more than 4096 bits of RSA, against one with P-256."""

PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey

_CURVES: Final = ("secp224r1", "secp256r1", "secp384r1", "secp521r1")
_HASHES: Final = (hashes.SHA256(), hashes.SHA384(), hashes.SHA512())
_PKCS1: Final = {f"1.2.840.113549.1.1.{11 + i}": digest for i, digest in enumerate(_HASHES)}
_ECDSA: Final = {f"1.2.840.10045.4.3.{2 + i}": digest for i, digest in enumerate(_HASHES)}
_PSS_HASHES: Final = {f"2.16.840.1.101.3.4.2.{1 + i}": digest for i, digest in enumerate(_HASHES)}
_PSS: Final = "1.2.840.113549.1.1.10"
_ED25519: Final = "1.3.101.112"
_RSA_KEYS: Final = ("1.2.840.113549.1.1.1", "2.5.8.1.1", _PSS)
_EC_KEY, _DSA_KEY = "1.2.840.10045.2.1", "1.2.840.10040.4.1"
_UNCOMPRESSED: Final = b"\0\4"
_PARSED_EXPONENT_BITS_MAX: Final = 63
_BROKEN: Final = {
    "1.2.840.113549.1.1.4": "md5",
    "1.2.840.113549.1.1.5": "sha1",
    "1.2.840.10045.4.1": "sha1",
}
_OTHER_KEY: Final = "use an RSA, ECDSA (P-256, P-384, P-521) or Ed25519 key"
UNKNOWN_KEY: Final = f"its key is malformed or of an unknown type: {_OTHER_KEY}"


def check_sent_keys(chain: Sequence[Outline]) -> None:
    """Apply Go's limits to the keys that the remote side has sent, without loading them.

    Raises:
        ValueError: A key is malformed, or would be expensive to load or to use.
    """
    unusual = 0
    for cert in chain:
        algorithm, key = sequence(cert.public_key, limit=2)
        oid, *parameters = sequence(algorithm.encode(), limit=2)
        kind, is_leaf = dotted(oid), cert is chain[0]
        if kind in _RSA_KEYS:
            _check_rsa_size(key.value[1:], is_leaf=is_leaf)
        may_have_parameters = kind == _PSS or (kind == _DSA_KEY and not is_leaf)
        if not may_have_parameters and any(tag not in {NULL, OID} for tag, _ in parameters):
            raise ValueError(f"a key has explicit parameters: {_OTHER_KEY}")
        is_point = kind == _EC_KEY and key.value.startswith(_UNCOMPRESSED)
        unusual += not (is_point or kind in {*_RSA_KEYS, _ED25519})
    if unusual > UNUSUAL_KEYS_MAX:
        raise ValueError(f"{unusual} keys are of types that etcd rejects: {_OTHER_KEY}")


def _check_rsa_size(key: bytes, *, is_leaf: bool) -> None:
    numbers = sequence(key, limit=2)
    if [tag for tag, _ in numbers] != [INTEGER, INTEGER]:
        raise ValueError("an RSA key is malformed")
    modulus_bits, exponent_bits = (int.from_bytes(value).bit_length() for _, value in numbers)
    if modulus_bits > RSA_BITS_MAX:
        raise ValueError(f"an RSA key is larger than {RSA_BITS_MAX} bits")
    if exponent_bits > (RSA_EXPONENT_BITS_MAX if is_leaf else _PARSED_EXPONENT_BITS_MAX):
        raise ValueError("the public exponent of an RSA key is too large")


def check_cost(ca: Outline) -> int:
    """Return the cost of a signature check with the key of `ca`, where that of P-256 is 1."""
    try:
        key = public_key(ca)
    except ValueError:
        return 1
    if isinstance(key, ed25519.Ed25519PublicKey):
        return 1
    fast_bits = 4096 if isinstance(key, rsa.RSAPublicKey) else 256
    return 1 if key.key_size <= fast_bits else SLOW_CHECK_COST


def public_key(cert: Outline, *, signs_handshakes: bool = False) -> PublicKey:
    """Return a certificate's public key.

    Raises:
        ValueError: Go would reject the key. The text says why.
    """
    try:
        key = load_der_public_key(cert.public_key)
        kind, *_ = split(sequence(cert.public_key)[0].value)
    except ValueError, UnsupportedAlgorithm:
        raise ValueError(UNKNOWN_KEY) from None
    if not isinstance(key, PublicKey) or dotted(kind) == _PSS:
        raise ValueError(f"its key is of a type that etcd rejects: {_OTHER_KEY}")
    if isinstance(key, rsa.RSAPublicKey):
        if key.key_size < RSA_BITS_MIN:
            raise ValueError(f"its key has {key.key_size} bits, which is too short")
        if signs_handshakes and key.key_size > RSA_BITS_MAX:
            raise ValueError(f"its key has {key.key_size} bits, which is too long")
        if key.public_numbers().e.bit_length() > RSA_EXPONENT_BITS_MAX:
            raise ValueError("the public exponent of its key is too large")
    curves = _CURVES[1:] if signs_handshakes else _CURVES
    if isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name not in curves:
        raise ValueError(f"its key is on the curve {key.curve.name}: {_OTHER_KEY}")
    return key


def algorithm_problem(cert: Outline) -> str:
    """Return why the signature algorithm of `cert` is unacceptable, or ""."""
    if cert.algorithm in _BROKEN:
        return f"it is signed with {_BROKEN[cert.algorithm]}, which is insecure and rejected"
    if cert.algorithm not in {*_PKCS1, *_ECDSA, _PSS, _ED25519}:
        return f"it is signed with the algorithm {cert.algorithm}, which etcd rejects"
    return ""


def has_signed(ca: Outline, cert: Outline) -> bool:
    """Return whether `cert` was signed with the key of `ca`."""
    try:
        key = public_key(ca)
        if isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(cert.signature, cert.signed, ec.ECDSA(_ECDSA[cert.algorithm]))
        elif isinstance(key, ed25519.Ed25519PublicKey):
            key.verify(cert.signature, cert.signed)
            return cert.algorithm == _ED25519
        elif cert.algorithm == _PSS:
            hash_field = split(cert.algorithm_parameters[0].value, limit=4)[0]
            digest = _PSS_HASHES[dotted(sequence(hash_field.value, limit=2)[0])]
            pss = padding.PSS(padding.MGF1(digest), digest.digest_size)
            key.verify(cert.signature, cert.signed, pss, digest)
        else:
            key.verify(cert.signature, cert.signed, padding.PKCS1v15(), _PKCS1[cert.algorithm])
    except ValueError, LookupError, InvalidSignature:
        return False
    return True
