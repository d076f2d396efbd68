"""v3 discovery through another etcd cluster (`--discovery-endpoints`, `--discovery-token`).

    /_etcd/registry/<token>/_config/size        3
    /_etcd/registry/<token>/members/<id, hex>   infra0=http://10.0.0.1:2380     (one per member)

Source: etcd server/etcdserver/api/v3discovery (3.6, read).
"""

from kvorum.client import Client, ClientOptions, TlsOptions, prefix_end
from kvorum.config.config import Config
from kvorum.embed.discovery_registry import SIZE_NOT_FOUND, Registered, Registry, size_of
from kvorum.errors import ConfigError, UnavailableError, WireError

PREFIX = "/_etcd/registry"


class V3Discovery:
    """A `DiscoveryService` on the v3 API."""

    def __init__(self, config: Config) -> None:
        self._client = _client(config)
        prefix = f"{PREFIX}/{config.discovery_token}"
        self._size_key = f"{prefix}/_config/size".encode()
        self._members = f"{prefix}/members/".encode()

    async def close(self) -> None:
        await self._client.close()

    async def read(self) -> Registry:
        try:
            size = await self._client.kv.get(self._size_key)
            if not size.kvs:
                raise ConfigError(
                    f"{SIZE_NOT_FOUND}: check the token; the number of initial members must be "
                    f"stored at {PREFIX}/<token>/_config/size"
                )
            response = await self._client.kv.get(self._members, prefix_end(self._members))
        except WireError as error:
            raise _classify_error(error) from None
        members = sorted(response.kvs, key=lambda kv: kv.create_revision)
        return Registry(
            size_of(size.kvs[0].value),
            tuple(
                Registered(
                    kv.key.removeprefix(self._members).decode(errors="replace"),
                    kv.value.decode(errors="replace"),
                )
                for kv in members
            ),
            response.header.revision,
        )

    async def register(self, member: Registered) -> None:
        try:
            await self._client.kv.put(self._members + member.id_hex.encode(), member.urls.encode())
        except WireError as error:
            raise _classify_error(error) from None

    async def wait_change(self, registry: Registry) -> None:
        end = prefix_end(self._members)
        watcher = self._client.watch(self._members, end, start_revision=registry.revision + 1)
        async with watcher:
            try:
                async for response in watcher:
                    if response.events:
                        return
            except WireError as error:
                raise UnavailableError(error.message) from None


def _classify_error(error: WireError) -> Exception:
    """Keep a retryable error, and turn any other into a `ConfigError` that aborts startup."""
    return error if isinstance(error, UnavailableError) else ConfigError(f"discovery: {error}")


def _client(config: Config) -> Client:
    user, _, inline = config.discovery_user.partition(":")
    tls = None
    files = (config.discovery_cacert, config.discovery_cert, config.discovery_key)
    if any(files) or not config.discovery_insecure_transport:
        ca, cert, key = (path or None for path in files)
        tls = TlsOptions(ca_file=ca, cert_file=cert, key_file=key)
    return Client(
        config.discovery_endpoints,
        user=user or None,
        password=(config.discovery_password or inline) if user else None,
        tls=tls,
        options=ClientOptions(
            timeout_s=config.discovery_request_timeout_s,
            dial_timeout_s=config.discovery_dial_timeout_s,
            keepalive_time_s=config.discovery_keepalive_time_s,
            keepalive_timeout_s=config.discovery_keepalive_timeout_s,
            verify_tls=not config.discovery_insecure_skip_tls_verify,
        ),
    )
