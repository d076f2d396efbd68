"""The options of `kvorum.auth`."""

from __future__ import annotations

from typing import Final

from kvorum.errors import ConfigError
from kvorum.option import Kind, Options, Section, option, part

SIMPLE: Final = "simple"
JWT_PREFIX: Final = "jwt,"
"""The prefix of `auth_token` that selects JWTs."""
BCRYPT_COST_MAX: Final = 31


@part
class AuthOptions(Options):
    """Options for auth tokens and password hashing."""

    auth_token: str = option(
        SIMPLE,
        "Auth token type: 'simple', or 'jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m'.",
        Section.AUTH,
        zero=SIMPLE,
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


def check_auth(options: AuthOptions) -> None:
    """Validate the auth options. JWT key files are read later, at startup.

    Raises:
        ConfigError: A value is invalid.
    """
    if options.bcrypt_cost > BCRYPT_COST_MAX:
        raise ConfigError(f"--bcrypt-cost must be at most {BCRYPT_COST_MAX}")
    if options.auth_token != SIMPLE and not options.auth_token.startswith(JWT_PREFIX):
        raise ConfigError(
            f"--auth-token={options.auth_token} is neither 'simple' nor 'jwt,sign-method=…'"
        )
