"""Matches a client's address to the DNS names in its certificate, on peer and metrics ports.

Source: etcd client/pkg/transport (isHostInDNS).
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from kvorum.network.dialing import race
from kvorum.network.resolving import canonical_address, is_host_name, look_up_address, look_up_host

STAGGER_S: Final = 0.02
"""The head start of each lookup over the next.

etcd makes them in turn. Here an unanswered one hides no later match, and a quick match still spares
the name server the rest.
"""


async def is_address_of(address: str, names: Sequence[str]) -> bool:
    """Return whether reverse or forward DNS matches a canonical IP address to one of `names`."""
    if address in names:
        return True
    lookups = [partial(_check_forward, address, name) for name in filter(is_host_name, names)]
    try:
        await race([partial(_check_reverse, address, names), *lookups], STAGGER_S)
    except OSError:
        return False
    return True


async def _check_reverse(address: str, names: Sequence[str]) -> None:
    suffixes = tuple(name[1:] for name in names if name.startswith("*."))
    own_names = await asyncio.wrap_future(look_up_address(address))
    if not any(name in names or name.endswith(suffixes) for name in own_names):
        raise PermissionError  # no match: `race` goes on to the other lookups


async def _check_forward(address: str, name: str) -> None:
    addresses = await asyncio.wrap_future(look_up_host(name))
    if address not in (canonical_address(text.partition("%")[0]) for text in addresses):
        raise PermissionError
