"""Signed tokens, by every method of stock, and the keys that do not fit."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from kvorum.auth import AuthInfo
from kvorum.auth.jwt_token import METHODS, load_jwt_tokens
from kvorum.errors import ConfigError, StatusError

KEYS = {
    "RSA": rsa.generate_private_key(65537, 2048),
    "secp256r1": ec.generate_private_key(ec.SECP256R1()),
    "secp384r1": ec.generate_private_key(ec.SECP384R1()),
    "secp521r1": ec.generate_private_key(ec.SECP521R1()),
    "Ed25519": ed25519.Ed25519PrivateKey.generate(),
}
OTHER_KEY = rsa.generate_private_key(65537, 2048).public_key()
SECRET = b"of a length that nobody guesses, and which is not written anywhere else"


class Clock:
    now_ms = 1_800_000_000_000

    def __call__(self) -> int:
        return self.now_ms


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    for name, key in KEYS.items():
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
    tokens = load_jwt_tokens(f"{options_of(method, directory)},ttl=10s", clock)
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
    clock, key = Clock(), KEYS["RSA"]
    tokens = load_jwt_tokens(options_of("RS256", directory), clock)
    good = {"username": "ann", "revision": 7}
    assert tokens.info(jwt.encode(good, key, "RS256").encode()) == AuthInfo(b"ann", 7)
    refused: tuple[tuple[dict[str, object], str], ...] = (
        (good, "RS512"),
        ({"username": "ann"}, "RS256"),  # ends stock 3.5.1
        ({"revision": 7}, "RS256"),
        ({"username": "ann", "revision": "7"}, "RS256"),
        ({"username": "ann", "revision": -1}, "RS256"),
    )
    for claims, method in refused:
        assert tokens.info(jwt.encode(claims, key, method).encode()) is None
    assert tokens.info(jwt.encode(good, None, "none").encode()) is None


def test_jwt_public_key_verifies_but_cannot_sign(directory: Path) -> None:
    signing = load_jwt_tokens(options_of("ES256", directory), Clock())
    checking = load_jwt_tokens(f"sign-method=ES256,pub-key={directory}/secp256r1.pub", Clock())
    assert checking.info(signing.make(b"ann", 7)) == AuthInfo(b"ann", 7)
    with pytest.raises(StatusError, match="verify-only key"):
        checking.make(b"ann", 7)


REFUSED: dict[str, Callable[[Path], str]] = {
    "sign-method=": lambda _: "ttl=1m",
    "is not one of HS256": lambda d: f"sign-method=none,pub-key={d}/RSA.pub",
    "'foo' is not a jwt option": lambda _: "foo",
    "'foo=1' is not a jwt option": lambda _: "foo=1",
    "ttl is given twice": lambda _: "ttl=1m,ttl=1m",
    'time: unknown unit "x"': lambda d: f"{options_of('RS256', d)},ttl=1x",
    "less than a second": lambda d: f"{options_of('RS256', d)},ttl=0s",
    "cannot read pub-key=": lambda d: f"sign-method=RS256,pub-key={d}/missing",
    "requires a pub-key, a priv-key or both": lambda _: "sign-method=RS256",
    "HS256 requires its secret": lambda d: f"sign-method=HS256,priv-key={d}/empty",
    "is not a PEM private key": lambda d: f"sign-method=RS256,priv-key={d}/RSA.pub",
    "is not a PEM public key": lambda d: f"sign-method=RS256,pub-key={d}/empty",
    "is not a key of type RSA": lambda d: f"sign-method=PS256,pub-key={d}/Ed25519.pub",
    "is not a key of type secp256r1": lambda d: f"sign-method=ES256,priv-key={d}/secp384r1.key",
    "is not the public key of": lambda d: (
        f"sign-method=RS256,pub-key={d}/other.pub,priv-key={d}/RSA.key"
    ),
}


@pytest.mark.parametrize("reason", REFUSED)
def test_jwt_invalid_keys_and_options_are_reported(reason: str, directory: Path) -> None:
    public = OTHER_KEY.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    (directory / "other.pub").write_bytes(public)
    with pytest.raises(ConfigError, match=reason) as reported:
        load_jwt_tokens(REFUSED[reason](directory), Clock())
    assert str(reported.value).startswith("--auth-token: ")
