"""JWT auth tokens: signed and stateless, so no member stores them.

A token carries the user and the auth revision. Any user or role change makes older tokens stale,
and clients log in again.

Source: `--auth-token=jwt,…` of stock 3.5.1 and 3.6.16.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, final

from kvorum.auth.authorizer import AuthInfo
from kvorum.errors import Code, ConfigError, StatusError
from kvorum.golang.values import GoParseError, parse_duration_ns

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes, PublicKeyTypes

TTL_NS: Final = 300 * 10**9
VERIFIED_MAX: Final = 10_000
"""The size of the cache of verified tokens. A signature check takes 30 to 300 µs."""
_NS_PER_S: Final = 10**9

METHODS: Final = {
    **dict.fromkeys(("HS256", "HS384", "HS512"), "secret"),
    **dict.fromkeys(("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"), "RSA"),
    "ES256": "secp256r1",
    "ES384": "secp384r1",
    "ES512": "secp521r1",
    "EdDSA": "Ed25519",
}
"""The key type of each `sign-method`."""

_FORM: Final = "--auth-token=jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m"


@final
class JwtTokens:
    """Signs and verifies JWTs.

    Args:
        method: one of `METHODS`.
        sign_key: None on a verify-only member.
        verify_key: the public key, or the HMAC secret.
        ttl_ns: the lifetime of a new token.
        unix_ms: the wall clock.
    """

    def __init__(
        self, method: str, sign_key: Any, verify_key: Any, ttl_ns: int, unix_ms: Callable[[], int]
    ) -> None:
        import jwt  # noqa: PLC0415 - few members sign tokens, and it takes 60 ms

        # It would end up in the server log at each login.
        warnings.filterwarnings("ignore", category=jwt.InsecureKeyLengthWarning)
        self._jwt = jwt
        self._method = method
        self._sign_key = sign_key
        self._verify_key = verify_key
        self._ttl_ns = ttl_ns
        self._unix_ms = unix_ms
        self._verified: dict[bytes, tuple[AuthInfo, float]] = {}

    def make(self, user: bytes, revision: int) -> bytes:
        """Sign a new token. Takes a millisecond with an RSA key.

        Raises:
            StatusError: this member has no signing key.
        """
        if self._sign_key is None:
            raise StatusError(Code.UNKNOWN, "auth: token signing attempted with verify-only key")
        end_s = (self._unix_ms() * 10**6 + self._ttl_ns) // _NS_PER_S
        claims = {"exp": end_s, "revision": revision, "username": user.decode(errors="replace")}
        return self._jwt.encode(claims, self._sign_key, self._method).encode()

    def info(self, token: bytes) -> AuthInfo | None:
        """Return the token's identity, or None if it is invalid or expired."""
        found = self._verified.pop(token, None) or self._verify(token)
        if found is None or found[1] <= self._unix_ms() / 1000:
            return None
        if len(self._verified) >= VERIFIED_MAX:
            del self._verified[next(iter(self._verified))]
        self._verified[token] = found
        return found[0]

    def _verify(self, token: bytes) -> tuple[AuthInfo, float] | None:
        try:
            claims = self._jwt.decode(token, self._verify_key, [self._method])
        except (self._jwt.InvalidTokenError, ValueError):
            return None
        user, revision = claims.get("username"), claims.get("revision")
        if not isinstance(user, str) or not isinstance(revision, int | float) or revision < 0:
            return None
        end_s = float(claims.get("exp", "inf"))
        return AuthInfo(user.encode(errors="replace"), int(revision)), end_s


def load_jwt_tokens(options: str, unix_ms: Callable[[], int]) -> JwtTokens:
    """Load the keys that `--auth-token` names.

    Args:
        options: the text after `jwt,`.
        unix_ms: the wall clock.

    Raises:
        ConfigError: an option is missing or inconsistent.
    """
    given = _split(options)
    method = given.get("sign-method", "")
    kind = METHODS.get(method)
    if kind is None:
        raise ConfigError(
            f"--auth-token: sign-method={method} is not one of {', '.join(METHODS)}; use {_FORM}"
        )
    ttl_ns = _ttl_ns(given.get("ttl"))
    public, private = _file(given, "pub-key"), _file(given, "priv-key")
    if kind == "secret":
        if not private:
            raise ConfigError(f"--auth-token: {method} requires its secret in the file priv-key")
        return JwtTokens(method, private, private, ttl_ns, unix_ms)
    sign_key = _private_key(private, given["priv-key"], kind) if private is not None else None
    if public is not None:
        verify_key = _public_key(public, given["pub-key"], kind)
    elif sign_key is not None:
        verify_key = sign_key.public_key()
    else:
        raise ConfigError(f"--auth-token: {method} requires a pub-key, a priv-key or both")
    if sign_key is not None and sign_key.public_key() != verify_key:
        raise ConfigError(
            f"--auth-token: {given['pub-key']} is not the public key of {given['priv-key']}"
        )
    return JwtTokens(method, sign_key, verify_key, ttl_ns, unix_ms)


def _split(options: str) -> Mapping[str, str]:
    given: dict[str, str] = {}
    for part in options.split(","):
        name, equals, value = part.partition("=")
        if not equals or name not in {"sign-method", "pub-key", "priv-key", "ttl"}:
            raise ConfigError(f"--auth-token: {part!r} is not a jwt option; use {_FORM}")
        if name in given:
            raise ConfigError(f"--auth-token: {name} is given twice")
        given[name] = value
    return given


def _ttl_ns(text: str | None) -> int:
    if text is None:
        return TTL_NS
    try:
        ttl_ns = parse_duration_ns(text)
    except GoParseError as error:
        raise ConfigError(f"--auth-token: ttl={text}: {error}") from error
    if ttl_ns < _NS_PER_S:
        raise ConfigError(f"--auth-token: ttl={text} is less than a second")
    return ttl_ns


def _file(given: Mapping[str, str], name: str) -> bytes | None:
    if name not in given:
        return None
    try:
        return Path(given[name]).read_bytes()
    except OSError as error:
        raise ConfigError(f"--auth-token: cannot read {name}={given[name]}: {error}") from error


def _private_key(pem: bytes, path: str, kind: str) -> Any:
    from cryptography.hazmat.primitives.serialization import (  # noqa: PLC0415 - as above
        load_pem_private_key,
    )

    try:
        key = load_pem_private_key(pem, None)
    except (ValueError, TypeError) as error:  # TypeError: it is encrypted
        raise ConfigError(f"--auth-token: {path} is not a PEM private key") from error
    return _checked(key, path, kind)


def _public_key(pem: bytes, path: str, kind: str) -> Any:
    from cryptography.hazmat.primitives.serialization import (  # noqa: PLC0415 - as above
        load_pem_public_key,
    )
    from cryptography.x509 import load_pem_x509_certificate  # noqa: PLC0415 - as above

    try:
        is_certificate = b"BEGIN CERTIFICATE" in pem
        key = load_pem_x509_certificate(pem).public_key() if is_certificate else None
        return _checked(key or load_pem_public_key(pem), path, kind)
    except ValueError as error:
        raise ConfigError(f"--auth-token: {path} is not a PEM public key") from error


def _checked(key: PrivateKeyTypes | PublicKeyTypes, path: str, kind: str) -> Any:
    """Return the key if its type matches the signing method."""
    curve = getattr(key, "curve", None)
    name = type(key).__name__ if curve is None else curve.name
    if not name.startswith(kind):
        raise ConfigError(
            f"--auth-token: {path} is not a key of type {kind}, as sign-method requires"
        )
    return key
