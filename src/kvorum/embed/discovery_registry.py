"""The interface and data types shared by v2 and v3 discovery."""

from typing import NamedTuple, Protocol

from kvorum.errors import ConfigError

SIZE_NOT_FOUND = "discovery: size key not found"


class Registered(NamedTuple):
    """A registered member. `urls` has the form `name=peer URL,…`."""

    id_hex: str
    urls: str


class Registry(NamedTuple):
    """The state of a discovery token. `members` are in registration order."""

    size: int
    members: tuple[Registered, ...]
    revision: int = 0


class DiscoveryService(Protocol):
    """A client of a discovery service, for one token.

    Methods raise `UnavailableError` if the service is unreachable, and `ConfigError` if its
    response is invalid.
    """

    async def read(self) -> Registry: ...

    async def register(self, member: Registered) -> None: ...

    async def wait_change(self, registry: Registry) -> None:
        """Wait until the registry may have changed since `registry` was read."""
        ...

    async def close(self) -> None: ...


def size_of(text: str | bytes) -> int:
    """Parse the cluster size. Raises ConfigError."""
    try:
        size = int(text)
    except ValueError:
        size = 0
    if size <= 0:
        raise ConfigError("discovery: size key is bad")
    return size
