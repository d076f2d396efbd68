"""v2 discovery (`--discovery`) over HTTP, optionally through `--discovery-proxy`.

The URL includes the token, as in `http://10.0.0.9:2379/v2/keys/discovery/6c007a14`. Its keys:

    _config/size     3
    <id, hex>        infra0=http://10.0.0.1:2380     (one per member)

Source: etcd server/etcdserver/api/v2discovery (3.6, read); responses checked against 3.5.1.
"""

import asyncio
import json
import socket
from http.client import HTTPException, HTTPResponse
from typing import Any, Final, cast
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import HTTPHandler, HTTPSHandler, ProxyHandler, Request, build_opener

from kvorum.client.calls.http import PlainConnection
from kvorum.config.config import Config
from kvorum.embed.discovery_registry import SIZE_NOT_FOUND, Registered, Registry, size_of
from kvorum.errors import ConfigError, UnavailableError
from kvorum.logs.logger import NO_LOG
from kvorum.runtime.threads import start_call
from kvorum.tls.blocking import TlsSocket
from kvorum.tls.info import TlsInfo
lazy from kvorum.tls.contexts import TlsClient

REQUEST_S: Final = 5.0
POLL_S: Final = 1.0
RESPONSE_BYTES_MAX: Final = 1 << 20
_CONFIG: Final = "_config"
_NOT_FOUND, _EXISTS = 100, 105
"""v2 API error codes."""


class _Handler(HTTPHandler, HTTPSHandler):
    """Dials as for peers. HTTPS has the system's CAs, and the same rules too."""

    def http_open(self, req: Request) -> HTTPResponse:
        return self.do_open(PlainConnection, req)

    def https_open(self, req: Request) -> HTTPResponse:
        session = TlsClient(TlsInfo(), NO_LOG).session(urlsplit(req.full_url).hostname or "")

        class Connection(PlainConnection):
            default_port = 443

            def connect(self) -> None:
                super().connect()  # through the proxy, if there is one
                self.sock = cast("socket.socket", TlsSocket(self.sock, session))

        return self.do_open(Connection, req)


class V2Discovery:
    """A `DiscoveryService` on the v2 keys API."""

    def __init__(self, config: Config) -> None:
        self._url = config.discovery.rstrip("/")
        proxy = config.discovery_proxy
        # As in etcd, proxy environment variables are ignored.
        proxies = ProxyHandler({"http": proxy, "https": proxy} if proxy else {})
        self._opener = build_opener(proxies, _Handler())

    async def close(self) -> None:
        """Do nothing: no connection is kept between requests."""

    async def read(self) -> Registry:
        size = await self._request(f"/{_CONFIG}/size")
        if size.get("errorCode") == _NOT_FOUND:
            raise ConfigError(
                f"{SIZE_NOT_FOUND}: check the token in the URL; the number of initial members "
                f"must be stored at <URL>/{_CONFIG}/size"
            )
        nodes = _node(await self._request("")).get("nodes", [])
        try:
            members = sorted(nodes, key=lambda node: int(node["createdIndex"]))
            named = [
                (str(node["key"]).rpartition("/")[2], str(node.get("value"))) for node in members
            ]
        except AttributeError, KeyError, TypeError, ValueError:
            raise self._bad_endpoint() from None
        return Registry(
            size_of(str(_node(size).get("value"))),
            tuple(Registered(name, urls) for name, urls in named if name != _CONFIG),
        )

    async def register(self, member: Registered) -> None:
        response = await self._request(f"/{member.id_hex}?prevExist=false", {"value": member.urls})
        if response.get("errorCode") != _EXISTS:  # it exists if an earlier response was lost
            _node(response)  # raises for any other error

    async def wait_change(self, registry: Registry) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            if await self.read() != registry:
                return

    async def _request(self, path: str, form: dict[str, str] | None = None) -> dict[str, Any]:
        """GET a key, or PUT it if `form` is given."""
        data = urlencode(form).encode() if form else None
        request = Request(self._url + path, data, method="PUT" if form else "GET")
        try:
            body = await asyncio.wrap_future(start_call(self._send, request))
        except (OSError, HTTPException) as error:
            raise UnavailableError(f"{self._url}: {error}") from None
        try:
            response = json.loads(body)
        except ValueError:
            response = None
        if not isinstance(response, dict):
            raise self._bad_endpoint()
        return response

    def _bad_endpoint(self) -> ConfigError:
        return ConfigError(f"discovery: bad discovery endpoint ({self._url})")

    def _send(self, request: Request) -> bytes:
        try:
            with self._opener.open(request, timeout=REQUEST_S) as response:
                return bytes(response.read(RESPONSE_BYTES_MAX))
        except HTTPError as error:
            if error.code >= 500:
                raise
            with error:
                return error.read(RESPONSE_BYTES_MAX)


def _node(response: dict[str, Any]) -> dict[str, Any]:
    """Return the node in a v2 response, or raise the error in it as a ConfigError."""
    node = response.get("node")
    if isinstance(node, dict):
        return node
    raise ConfigError(f"discovery: {response.get('errorCode')}: {response.get('message')}")
