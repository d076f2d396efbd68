"""`HTTPS_PROXY` and `NO_PROXY`, by the rules of etcd's Go client.

gRPC uses `HTTPS_PROXY` for every endpoint, with or without TLS, and speaks plain HTTP to the proxy.

Source: golang.org/x/net/http/httpproxy; grpc-go, Documentation/proxy.md.
"""

import asyncio
import socket
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes, urlsplit

RESPONSE_BYTES_MAX: Final = 16_384


class Proxy(NamedTuple):
    """An HTTP proxy. `authorization` is its complete header line, or empty."""

    host: str
    port: int
    authorization: bytes


def proxy_for(host: str, port: int, environ: Mapping[str, str]) -> Proxy | None:
    """Return the proxy through which to reach an address, if any.

    Raises:
        OSError: `HTTPS_PROXY` is invalid.
    """
    text = environ.get("HTTPS_PROXY") or environ.get("https_proxy")
    exempt = environ.get("NO_PROXY") or environ.get("no_proxy") or ""
    if not text or _is_exempt(host.lower(), port, exempt.lower()):
        return None
    with suppress(ValueError):
        url = urlsplit(text if "://" in text else f"http://{text}")
        if url.hostname:
            pair = unquote_to_bytes(f"{url.username}:{url.password or ''}")
            line = b"Proxy-Authorization: Basic %s\r\n" % b64encode(pair) if url.username else b""
            return Proxy(url.hostname, url.port or 443, line)
    raise OSError("invalid proxy address in HTTPS_PROXY")  # not quoted: it may have a password


def _is_exempt(host: str, port: int, no_proxy: str) -> bool:
    address = _parse_ip(host)
    if host == "localhost" or (address is not None and address.is_loopback):
        return True
    return any(_matches(entry.strip(), host, address, port) for entry in no_proxy.split(","))


def _matches(entry: str, host: str, address: IPv4Address | IPv6Address | None, port: int) -> bool:
    """Return whether a `NO_PROXY` entry covers `host`. `address` is None unless that is an IP."""
    if entry == "*":
        return True
    if "/" in entry:
        with suppress(ValueError):
            return address is not None and address in ip_network(entry, strict=False)
    name, colon, wanted_port = entry.rpartition(":")
    if not colon or (":" in name and not name.endswith("]")):
        name, wanted_port = entry, ""
    if not name or wanted_port not in {"", str(port)}:
        return False
    if address is not None:
        return address == _parse_ip(name.strip("[]"))
    if name.startswith(("*.", ".")):  # subdomains only
        return host.endswith(name.removeprefix("*"))
    return host == name or host.endswith(f".{name}")


def _parse_ip(text: str) -> IPv4Address | IPv6Address | None:
    with suppress(ValueError):
        return ip_address(text)
    return None


async def open_tunnel(sock: socket.socket, proxy: Proxy, address: str) -> None:
    """Ask the proxy at the other end of `sock` to connect it to `address`, or raise OSError."""
    loop, target = asyncio.get_running_loop(), address.encode()
    request = b"CONNECT %s HTTP/1.1\r\nHost: %s\r\n%s\r\n" % (target, target, proxy.authorization)
    await loop.sock_sendall(sock, request)
    response = bytearray()
    while not response.endswith((b"\r\n\r\n", b"\n\n")):
        byte = await loop.sock_recv(sock, 1)  # what follows the response is the member's
        if not byte or len(response) > RESPONSE_BYTES_MAX:
            raise OSError(f"the proxy {proxy.host}:{proxy.port} sent no valid response to CONNECT")
        response += byte
    status = bytes(response.splitlines()[0][:200])
    if status.split()[1:2] != [b"200"]:
        raise OSError(f"the proxy {proxy.host}:{proxy.port} rejected CONNECT: {repr(status)[2:-1]}")
