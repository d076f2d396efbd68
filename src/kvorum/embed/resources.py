"""What a member loads before it starts: the files and packages that its configuration names.

A start gets them only from `load_resources`, and the preflight of `kvorum migrate` rehearses that
function. So whatever is added to it is checked before a migration stops a member.
"""

from collections.abc import Callable, Sequence
from dataclasses import fields, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from kvorum.auth.jwt_token import JwtTokens, load_jwt_tokens
from kvorum.auth.options import with_key_paths
from kvorum.config.config import Config
from kvorum.embed.tls import Security
from kvorum.embed.tracing import check_tracing_packages
from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG, Logger
from kvorum.logs.outputs import log_files
from kvorum.runtime.clock import unix_ms


class Resources(NamedTuple):
    """The loaded certificates and keys of a member."""

    security: Security
    jwt_tokens: JwtTokens | None


def load_resources(config: Config, log: Logger) -> Resources:
    """Load everything. Only auto TLS writes, into the data directory.

    Raises:
        ConfigError: A file or a package is missing or unusable.
    """
    check_tracing_packages(config)
    jwt = config.jwt_options
    tokens = load_jwt_tokens(jwt, config.version, unix_ms, log) if jwt else None
    return Resources(Security(config, log), tokens)


def find_start_error(
    config: Config, locate: Callable[[str], str] = str, peer_urls: Sequence[str] = ()
) -> str:
    """Return the error that would stop a start before it opens its data, or "". Changes nothing.

    Args:
        config: The member's configuration.
        locate: Translates a path of the member, which may be in a container, to one here.
        peer_urls: Those of the other members. A certificate that they would reject is an error
            too: the member would start, and not get back into its cluster.
    """
    paths: dict[str, Any] = {
        field.name: locate(path)
        for field in fields(config)
        if field.name.endswith("_file") and (path := getattr(config, field.name))
    }
    paths["auth_token"] = with_key_paths(config.auth_token, locate)
    with TemporaryDirectory() as scratch:
        try:
            security = load_resources(replace(config, data_dir=scratch, **paths), NO_LOG).security
            if rejection := security.find_peer_rejection(peer_urls):
                return rejection
        except ConfigError as error:
            return str(error)
    # Opening the logs would create them.
    for name in (*log_files(config), *filter(None, [config.audit_log])):
        path = Path(locate(name))
        if path.is_dir() or not path.parent.is_dir():
            return f'cannot create the log file "{name}"'
    return ""
