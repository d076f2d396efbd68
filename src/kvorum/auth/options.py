"""The options of `kvorum.auth`."""

import re
from collections.abc import Callable
from typing import Final, NamedTuple

from kvorum.base.option import Kind, Options, Section, option, part
from kvorum.errors import ConfigError
from kvorum.golang.text import NS_PER_S
from kvorum.golang.values import GoParseError, parse_duration_ns

SIMPLE: Final = "simple"
JWT: Final = "jwt"
SECRET: Final = "secret"
METHODS: Final = {
    **dict.fromkeys(("HS256", "HS384", "HS512"), SECRET),
    **dict.fromkeys(("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"), "RSA"),
    "ES256": "secp256r1",
    "ES384": "secp384r1",
    "ES512": "secp521r1",
    "EdDSA": "Ed25519",
}
"""The key type of each `sign-method`."""
_FORM: Final = "jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m"
BCRYPT_COST_MAX: Final = 31


class JwtOptions(NamedTuple):
    """The options of `--auth-token=jwt`. An empty path is unset."""

    method: str
    pub_key: str
    priv_key: str
    ttl_ns: int
    unknown: tuple[str, ...]
    """The names of other options, which are ignored."""


@part
class AuthOptions(Options):
    """Options for auth tokens and password hashing."""

    auth_token: str = option(
        SIMPLE,
        f"Auth token type: 'simple', or '{_FORM}'. Empty: none, so only certificates log in.",
        Section.AUTH,
    )
    bcrypt_cost: int = option(
        10,
        "bcrypt cost for hashing passwords, from 4 to 31. Each increment doubles the time.",
        Section.AUTH,
        kind=Kind.UINT,
        zero=10,
        least=4,
    )
    auth_token_ttl: int = option(
        300,
        "Seconds after which an unused simple token expires.",
        Section.AUTH,
        kind=Kind.UINT,
        zero=300,
        least=1,
    )

    @property
    def has_tokens(self) -> bool:
        """Whether tokens are issued and accepted. As in etcd, an empty type turns them off."""
        return bool(self.auth_token.partition(",")[0])

    @property
    def jwt_options(self) -> JwtOptions | None:
        """The parsed `auth_token`, if it selects JWTs."""
        return parse_auth_token(self.auth_token)


def check_auth(options: AuthOptions) -> None:
    """Validate the auth options. JWT key files are read later, at startup.

    Raises:
        ConfigError: A value is invalid.
    """
    if options.bcrypt_cost > BCRYPT_COST_MAX:
        raise ConfigError(f"--bcrypt-cost must be at most {BCRYPT_COST_MAX}")
    parse_auth_token(options.auth_token)


def parse_auth_token(text: str) -> JwtOptions | None:
    """Parse `--auth-token`, and return None unless it selects JWTs. An empty option is unset.

    Raises:
        ConfigError: The type or an option is invalid.
    """
    token_type, *parts = text.split(",")
    if token_type not in {SIMPLE, JWT, ""}:
        raise ConfigError(f"--auth-token={text} is neither 'simple' nor 'jwt,sign-method=…'")
    given: dict[str, str] = {}
    for one in parts:
        name, equals, value = one.partition("=")
        if not equals:
            raise ConfigError(f"--auth-token: {one!r} is not NAME=VALUE; use --auth-token={_FORM}")
        if name in given:
            raise ConfigError(f"--auth-token: {name} is given twice")
        given[name] = value
    if token_type != JWT:
        return None
    method, ttl = given.pop("sign-method", ""), given.pop("ttl", "") or "5m"
    if method not in METHODS:
        problem = f"sign-method={method} is not one of {', '.join(METHODS)}"
        raise ConfigError(f"--auth-token: {problem}; use --auth-token={_FORM}")
    try:
        ttl_ns = parse_duration_ns(ttl)
    except GoParseError as error:
        raise ConfigError(f"--auth-token: ttl={ttl}: {error}") from None
    if ttl_ns < NS_PER_S:
        raise ConfigError(f"--auth-token: ttl={ttl} is less than a second")
    pub_key, priv_key = given.pop("pub-key", ""), given.pop("priv-key", "")
    return JwtOptions(method, pub_key, priv_key, ttl_ns, tuple(given))


def with_key_paths(text: str, translate: Callable[[str], str]) -> str:
    """Return a value of `--auth-token` with the paths of its key files translated."""
    return re.sub(r"(,(?:pub|priv)-key=)([^,]+)", lambda key: key[1] + translate(key[2]), text)
