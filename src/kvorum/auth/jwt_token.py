"""JWT auth tokens: signed and stateless, so no member stores them.

A token carries the user and the auth revision. Any user or role change makes older tokens stale,
and clients log in again.

Tokens may come from another issuer, so a member must accept exactly those that etcd accepts. etcd
looks at the signature, `alg`, `username`, `revision` and the times, and at nothing else: not at
`aud`, `sub`, `kid` or `crit`. JWT libraries have more rules, which change between their releases.

Source: etcd server/auth/jwt.go; golang-jwt 4.5.2 (etcd 3.4, 3.5) and 5 (since 3.6).
"""

import base64
import json
import math
import re
from collections.abc import Callable, Mapping
from typing import Any, Final, final

from kvorum.auth.authorizer import AuthInfo
from kvorum.auth.options import JwtOptions
from kvorum.errors import Code, ConfigError, StatusError
from kvorum.golang.text import NS_PER_S
from kvorum.logs.logger import Logger
from kvorum.proto.versions import Version
lazy from kvorum.auth.jwt_keys import KeyPair, Secret, load_keys

VERIFIED_MAX: Final = 10_000
"""The size of the cache of verified tokens. A signature check takes 30 to 300 µs."""
IGNORES_IAT_SINCE: Final = Version(3, 6)
_INT64_END: Final = 2**63
_TOKEN: Final = re.compile(rb"(([\w-]*+)\.([\w-]*+))\.([\w-]*+)")


@final
class JwtTokens:
    """Signs and verifies JWTs. `load_jwt_tokens` describes the arguments."""

    def __init__(
        self,
        options: JwtOptions,
        keys: Secret | KeyPair,
        version: Version,
        unix_ms: Callable[[], int],
        log: Logger,
    ) -> None:
        self._options = options
        self._keys = keys
        self._start_claims = ("nbf",) if version >= IGNORES_IAT_SINCE else ("nbf", "iat")
        self._unix_ms = unix_ms
        self._log = log
        self._verified: dict[bytes, tuple[AuthInfo, float]] = {}

    def make(self, user: bytes, revision: int) -> bytes:
        """Sign a new token. Takes a millisecond with an RSA key.

        Raises:
            StatusError: this member has no signing key.
        """
        if not self._keys.can_sign:
            raise StatusError(Code.UNKNOWN, "auth: token signing attempted with verify-only key")
        end_s = (self._unix_ms() * 10**6 + self._options.ttl_ns) // NS_PER_S
        header = {"alg": self._options.method, "typ": "JWT"}
        claims = {"exp": end_s, "revision": revision, "username": user.decode(errors="replace")}
        parts = (json.dumps(part, separators=(",", ":")).encode() for part in (header, claims))
        message = b".".join(map(_encode, parts))
        return message + b"." + _encode(self._keys.sign(message))

    def info(self, token: bytes) -> AuthInfo | None:
        """Return the token's identity, or log why it is invalid and return None."""
        now_s = self._unix_ms() / 1000
        try:
            auth_info, end_s = verified = self._verified.pop(token, None) or self.verify(token)
            if end_s <= now_s:
                raise ValueError("token is expired")
        except ValueError as error:
            self._log.warn("failed to parse a JWT token", error=error)
            return None
        if len(self._verified) >= VERIFIED_MAX:
            del self._verified[next(iter(self._verified))]  # the least recently used
        self._verified[token] = verified
        return auth_info

    def verify(self, token: bytes) -> tuple[AuthInfo, float]:
        """Return a token's identity and its expiry in Unix seconds, which may have passed.

        Raises:
            ValueError: the token is invalid. The text quotes no part of it.
        """
        method = self._options.method
        segments = _TOKEN.fullmatch(token)
        if segments is None or any(len(segment) % 4 == 1 for segment in segments.groups()[1:]):
            raise ValueError("token is malformed: not three segments of base64url without padding")
        message, header, payload, signature = segments.groups()
        # First, so that only the issuer's bytes reach the JSON parser.
        if not self._keys.is_signed(message, _decode(signature)):
            raise ValueError(f"token signature is invalid for sign-method={method} and its key")
        if _object(header).get("alg") != method:
            raise ValueError(f"invalid signing method: alg is not {method}")
        claims = _object(payload)
        for name in self._start_claims:
            if _time_s(claims, name, unset=0) > self._unix_ms() / 1000:
                raise ValueError(f"token is not valid yet: {name} is ahead of this member's clock")
        user, revision = claims.get("username"), claims.get("revision")
        if not isinstance(user, str):
            raise ValueError("token has invalid claims: username must be a string")
        if not isinstance(revision, float) or revision < 0:
            raise ValueError("token has invalid claims: revision must be a number, at least 0")
        auth_info = AuthInfo(user.encode(errors="replace"), min(int(revision), _INT64_END))
        return auth_info, _time_s(claims, "exp", unset=math.inf)


def _encode(content: bytes) -> bytes:
    return base64.urlsafe_b64encode(content).rstrip(b"=")


def _decode(segment: bytes) -> bytes:
    return base64.urlsafe_b64decode(segment + b"=" * (-len(segment) % 4))


def _object(segment: bytes) -> Mapping[str, Any]:
    """Parse a segment as Go does: every number is a finite float."""
    text = _decode(segment).decode(errors="replace")
    try:
        value = json.loads(text, parse_int=_finite, parse_float=_finite, parse_constant=_finite)
    except ValueError, RecursionError:
        value = None
    if not isinstance(value, dict):
        raise ValueError("token is malformed: a segment is not a JSON object")
    return value


def _finite(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError
    return number


def _time_s(claims: Mapping[str, Any], name: str, *, unset: float) -> float:
    """Return a time claim in whole Unix seconds, or `unset` if it is absent or 0."""
    value = claims.get(name, 0.0)
    if not isinstance(value, float) or value >= _INT64_END:
        raise ValueError(f"token has invalid claims: {name} must be a number of seconds")
    return math.floor(value) if value else unset


def load_jwt_tokens(
    options: JwtOptions, version: Version, unix_ms: Callable[[], int], log: Logger
) -> JwtTokens:
    """Load the keys, and prove that they work by signing and verifying a token.

    The emulated `version` decides whether `iat` is checked. `log` gets why a token is rejected.

    Raises:
        ConfigError: a key is missing or unusable.
    """
    if options.unknown:
        log.warn("unknown JWT options", keys=options.unknown)
    try:
        keys = load_keys(options)
        tokens = JwtTokens(options, keys, version, unix_ms, log)
        if keys.can_sign:
            tokens.verify(tokens.make(user=b"", revision=0))
    except ConfigError as error:
        raise ConfigError(f"--auth-token: {error}") from None
    except ValueError as error:
        problem = f"{options.priv_key} cannot sign with {options.method}: {error}"
        raise ConfigError(f"--auth-token: {problem}") from None
    return tokens
