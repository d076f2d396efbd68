"""The arguments of `Etcd` and `AsyncEtcd`, and the `ETCDCTL_*` variables."""

import os
import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, TypedDict

from kvorum.base.option import listed
from kvorum.client import Client, ClientOptions, TlsOptions, parse_endpoint
from kvorum.client.calls.retry import checked_timeout
from kvorum.client.calls.tls import LoadedTls
from kvorum.errors import ConfigError

DEFAULT_ENDPOINT = "127.0.0.1:2379"


class Settings(TypedDict, total=False):
    """The keyword arguments of `Etcd` and `AsyncEtcd`."""

    user: str | None
    password: str | None
    token: str | None
    """An auth token obtained elsewhere, instead of `user` and `password`."""
    tls: TlsOptions | None
    timeout_s: float | None
    """The default timeout of a request: 5 s unless set here or in `options`."""
    options: ClientOptions | None
    namespace: str | bytes | None
    """A prefix that is added to every key, lock and election, and removed from results.

    It is no access control, and the low-level client ignores it.
    """


def new_client(endpoints: Sequence[str], settings: Settings) -> Client:
    """Return a client that has not connected yet."""
    if unknown := settings.keys() - Settings.__optional_keys__:
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    options = settings.get("options") or ClientOptions()
    if "timeout_s" in settings:
        options = replace(options, timeout_s=settings["timeout_s"])
    checked_timeout(options.timeout_s)
    return Client(
        [_with_port(text.strip()) for text in _texts(endpoints)],
        user=settings.get("user"),
        password=settings.get("password"),
        token=settings.get("token"),
        tls=settings.get("tls"),
        options=options,
    )


def with_loaded_tls(settings: Settings) -> Settings:
    """Read the TLS files now: a forked child may not find them, or may lack the permission."""
    if (tls := settings.get("tls")) is None:
        return settings
    options = settings.get("options") or ClientOptions()
    return settings | Settings(tls=LoadedTls(tls, verify=options.verify_tls))


def describe_endpoints(client: Client) -> str:
    """Return the endpoints without the passwords that URLs may have."""
    return ",".join(re.sub(r"(?<=://).*@", "", text) for text in client.endpoints)


def _texts(endpoints: Any) -> tuple[str, ...]:
    is_many = isinstance(endpoints, Iterable) and not isinstance(endpoints, bytes)
    texts = listed(endpoints) if is_many else (endpoints,)
    for text in texts:
        if not isinstance(text, str):
            raise TypeError(
                f"endpoints must be strings like 'host:2379', not {type(text).__name__}"
            )
    return texts


def _with_port(text: str) -> str:
    """Return an endpoint, with the default port if it needs one. Raises ConfigError."""
    problem = parse_endpoint(text).problem
    if not problem:
        return text
    completed = f"{text.rstrip('/')}:2379"
    if not text or parse_endpoint(completed).problem:
        raise ConfigError(f"invalid endpoint {text!r}: {problem}")
    return completed


def read_environment(overrides: Settings) -> tuple[str, Settings]:
    """Return the endpoints and settings that `etcdctl` would take from the environment."""

    def read(name: str) -> str | None:
        return os.environ.get(f"ETCDCTL_{name}") or None

    if read("DISCOVERY_SRV") and not read("ENDPOINTS"):  # the default would be another cluster
        raise ConfigError("ETCDCTL_DISCOVERY_SRV is not supported: set ETCDCTL_ENDPOINTS")
    user, password = read("USER"), read("PASSWORD")
    if user and password is None and ":" in user:
        user, _, password = user.partition(":")
    tls = TlsOptions(ca_file=read("CACERT"), cert_file=read("CERT"), key_file=read("KEY"))
    settings = Settings(user=user, password=password, tls=None if tls == TlsOptions() else tls)
    # etcdctl reads the list as CSV, and so drops the quotes that a container's env file keeps.
    endpoints = re.sub(r'(^|,)"([^"]*)"(?=,|$)', r"\1\2", read("ENDPOINTS") or DEFAULT_ENDPOINT)
    return endpoints, settings | overrides
