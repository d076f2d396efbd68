"""Signed tokens, by every method of stock, and the keys that do not fit."""

from collections.abc import Callable
from pathlib import Path
from random import Random

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from kvorum.auth import AuthInfo
from kvorum.auth.jwt_keys import KeyPair
from kvorum.auth.jwt_token import JwtTokens, load_jwt_tokens
from kvorum.auth.options import METHODS, parse_auth_token
from kvorum.errors import ConfigError, StatusError
from kvorum.logs.logger import NO_LOG
from kvorum.proto.versions import Version
from kvorum.tls.blocks import Block
from kvorum.tls.der import INTEGER, SEQUENCE, Element
from tests.support.auth.key_files import key_of, write_keys
from tests.support.seeds import seeds

SECRET = b"of a length that nobody guesses, and which is not written anywhere else"


class Clock:
    now_ms = 1_800_000_000_000

    def __call__(self) -> int:
        return self.now_ms


def load(options: str, clock: Clock) -> JwtTokens:
    parsed = parse_auth_token(f"jwt,{options}")
    return load_jwt_tokens(parsed, Version(3, 6), clock, NO_LOG)


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    tmp_path = tmp_path_factory.mktemp("keys")
    kinds = ("RSA", "secp256r1", "secp384r1", "secp521r1", "Ed25519")
    keys = {kind: key_of(kind) for kind in kinds}
    keys["other"] = rsa.generate_private_key(65537, 2048)
    keys["short"] = rsa.generate_private_key(65537, 1024)
    for name, key in keys.items():
        private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        (tmp_path / f"{name}.key").write_bytes(private)
        (tmp_path / f"{name}.pub").write_bytes(public)
    (tmp_path / "secret.key").write_bytes(SECRET)
    (tmp_path / "empty").touch()
    return tmp_path


def options_of(method: str, directory: Path) -> str:
    kind = METHODS[method]
    public = "" if kind == "secret" else f",pub-key={directory}/{kind}.pub"
    return f"sign-method={method},priv-key={directory}/{kind}.key{public}"


@pytest.mark.parametrize("method", METHODS)
def test_jwt_identifies_user_until_expiry(method: str, directory: Path) -> None:
    clock = Clock()
    tokens = load(f"{options_of(method, directory)},ttl=10s", clock)
    token = tokens.make(b"ann", 7)
    head = jwt.get_unverified_header(token)
    claims = jwt.decode(token, options={"verify_signature": False})
    assert head == {"alg": method, "typ": "JWT"}
    assert claims == {"username": "ann", "revision": 7, "exp": 1_800_000_010}
    assert tokens.info(token) == AuthInfo(b"ann", 7)
    for forged in (token[:-8] + b"AAAAAAAA", b"", b"x.y.z", b"\xff"):
        assert tokens.info(forged) is None
    clock.now_ms += 10_000
    assert tokens.info(token) is None


def test_jwt_with_bad_signature_or_missing_claims_is_rejected(directory: Path) -> None:
    clock, key = Clock(), key_of("RSA")
    tokens = load(options_of("RS256", directory), clock)
    good = {"username": "ann", "revision": 7}
    assert tokens.info(jwt.encode(good, jwt.Key.load(key, "RS256")).encode()) == AuthInfo(b"ann", 7)
    refused: tuple[tuple[dict[str, object], str], ...] = (
        (good, "RS512"),
        ({"username": "ann"}, "RS256"),  # ends stock 3.5.1
        ({"revision": 7}, "RS256"),
        ({"username": "ann", "revision": "7"}, "RS256"),
        ({"username": "ann", "revision": -1}, "RS256"),
    )
    for claims, method in refused:
        assert tokens.info(jwt.encode(claims, jwt.Key.load(key, method)).encode()) is None
    assert tokens.info(jwt.encode(good, None, "none").encode()) is None


@pytest.mark.parametrize("method", ["HS256", "RS256", "ES512", "EdDSA"])
def test_jwt_keys_are_read_in_every_form_that_stock_reads(method: str, tmp_path: Path) -> None:
    for seed in seeds(8):
        options, _ = write_keys(method, tmp_path, Random(seed))
        tokens = load(options.removeprefix("jwt,"), Clock())
        assert tokens.info(tokens.make(b"ann", 7)) == AuthInfo(b"ann", 7)


def test_jwt_public_key_verifies_but_cannot_sign(directory: Path) -> None:
    signing = load(options_of("ES256", directory), Clock())
    checking = load(f"sign-method=ES256,pub-key={directory}/secp256r1.pub", Clock())
    assert checking.info(signing.make(b"ann", 7)) == AuthInfo(b"ann", 7)
    with pytest.raises(StatusError, match="verify-only key"):
        checking.make(b"ann", 7)


REFUSED: dict[str, Callable[[Path], str]] = {
    "sign-method=": lambda _: "ttl=1m",
    "is not one of HS256": lambda d: f"sign-method=none,pub-key={d}/RSA.pub",
    "'foo' is not NAME=VALUE": lambda _: "foo",
    "cannot sign with PS512": lambda d: f"sign-method=PS512,priv-key={d}/short.key",
    "ttl is given twice": lambda _: "ttl=1m,ttl=1m",
    'time: unknown unit "x"': lambda d: f"{options_of('RS256', d)},ttl=1x",
    "less than a second": lambda d: f"{options_of('RS256', d)},ttl=0s",
    "missing: no such file": lambda d: f"sign-method=RS256,pub-key={d}/missing",
    "requires a pub-key, a priv-key or both": lambda _: "sign-method=RS256",
    "HS256 requires its secret": lambda d: f"sign-method=HS256,priv-key={d}/empty",
    "no PEM private key": lambda d: f"sign-method=RS256,priv-key={d}/RSA.pub",
    "no PEM public key": lambda d: f"sign-method=RS256,pub-key={d}/secret.key",
    "is not a key of type RSA": lambda d: f"sign-method=PS256,pub-key={d}/Ed25519.pub",
    "is not a key of type secp256r1": lambda d: f"sign-method=ES256,priv-key={d}/secp384r1.key",
    "is not the public key of": lambda d: (
        f"sign-method=RS256,pub-key={d}/other.pub,priv-key={d}/RSA.key"
    ),
}


@pytest.mark.parametrize("reason", REFUSED)
def test_jwt_invalid_keys_and_options_are_reported(reason: str, directory: Path) -> None:
    with pytest.raises(ConfigError, match=reason) as reported:
        load(REFUSED[reason](directory), Clock())
    assert str(reported.value).startswith("--auth-token: ")


def test_rsa_key_with_three_primes_is_rejected_with_that_reason(tmp_path: Path) -> None:
    def integers(*numbers: int) -> bytes:
        values = (number.to_bytes(number.bit_length() // 8 + 1) for number in numbers)
        return b"".join(Element(INTEGER, value).encode() for value in values)

    p, q, r, e = 2**521 - 1, 2**607 - 1, 2**1279 - 1, 65537  # Mersenne primes
    d = pow(e, -1, (p - 1) * (q - 1) * (r - 1))
    # Source: RFC 8017, A.1.2
    fields = integers(1, p * q * r, e, d, p, q, d % (p - 1), d % (q - 1), pow(q, -1, p))
    third = Element(SEQUENCE, integers(r, d % (r - 1), pow(p * q, -1, r))).encode()
    key = Element(SEQUENCE, fields + Element(SEQUENCE, third).encode()).encode()
    (tmp_path / "key").write_bytes(Block("RSA PRIVATE KEY", key).encode())
    with pytest.raises(ConfigError, match="RSA with more than two primes"):
        load(f"sign-method=RS256,priv-key={tmp_path}/key", Clock())


@pytest.mark.parametrize(
    ("e", "n", "reason"),
    [(3, 2**1022 + 1, "1023-bit"), (3, 2**1023, "modulus"), (2**31 + 1, 2**1023 + 1, "exponent")],
    ids=["short", "even", "large exponent"],
)
def test_rsa_key_that_go_rejects_stops_the_start(e, n, reason, tmp_path):
    key = rsa.RSAPublicNumbers(e, n).public_key()
    (tmp_path / "pub").write_bytes(key.public_bytes(Encoding.PEM, PublicFormat.PKCS1))
    with pytest.raises(ConfigError, match=f"RSA key.*{reason}|{reason} RSA key"):
        load(f"sign-method=RS256,pub-key={tmp_path}/pub", Clock())


def test_pss_signature_without_its_leading_zero_is_rejected():
    key = rsa.generate_private_key(65537, 1024)
    keys = KeyPair("PS256", key, key.public_key())
    while (signature := keys.sign(b"message"))[0]:
        pass
    assert keys.is_signed(b"message", signature)
    assert not keys.is_signed(b"message", signature[1:])
