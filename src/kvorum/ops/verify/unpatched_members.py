"""Finds the stock members that apply transactions which RBAC forbids.

Stock etcd authorizes a write only when it applies it. Before the fixes of CVE-2026-33343 and
CVE-2026-44283 it overlooked nested transactions, and the lease and `prev_kv` of a put in a
transaction. Such an *unpatched* member applies an entry that a strict one denies, so the two
diverge.

Later releases of stock still let a user read beyond its permissions, which makes nothing diverge.

Source: etcd's changelogs of 3.4.44, 3.5.30, 3.6.11, 3.5.37, 3.6.18 and 3.7.5.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from kvorum.client import Client, describe
from kvorum.client.calls.methods import AUTHENTICATE
from kvorum.errors import (
    AuthFailedError,
    AuthNotEnabledError,
    PermissionDeniedError,
    UserNotFoundError,
    WireError,
)
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.status.http_probes import HttpProbe
from kvorum.ops.status.implementation import STOCK, implementation_of
from kvorum.ops.verify.inventory import READ_S_MAX, has_auth_status
from kvorum.proto.rpc_pb2 import AuthenticateRequest
from kvorum.proto.versions import Version, parse_version

RBAC: Final = "rbac"
"""The name of the check, for --skip-check."""
PATCHED: Final = (Version(3, 4, 44), Version(3, 5, 30), Version(3, 6, 11))
"""The first releases with both fixes. 3.2 and 3.3 have none, and 3.7 has always had them."""
READS_PATCHED: Final = (Version(3, 5, 37), Version(3, 6, 18), Version(3, 7, 5))
"""The first releases without the read bypass, which Kvorum never had."""
DIVERGES: Final = (
    "applies transactions that a user's roles forbid, and then diverges from patched members"
    " (CVE-2026-33343, CVE-2026-44283)"
)
LEAKS: Final = "lets a user who may read one key read all keys after it (etcd PR 22867)"


class Unpatched(NamedTuple):
    """A member, or a binary, that is unpatched or may be."""

    label: str
    release: str
    fixed_in: str
    doubt: str = ""
    """What could not be checked."""
    flaw: str = DIVERGES

    @property
    def problem(self) -> str:
        text = f"{self.release} {self.flaw}"
        return f"{self.doubt}; {text}" if self.doubt else text

    @property
    def remediation(self) -> str:
        return f"Upgrade it to {self.fixed_in} or later"


def patched_release(version: Version, firsts: Sequence[Version] = PATCHED) -> Version | None:
    """Return the stock release to upgrade to, or None if `version` has the fixes of `firsts`."""
    patched = next((one for one in firsts if one.cluster >= version.cluster), version)
    return patched if version < patched else None


def unpatched_stock(label: str, version: Version) -> list[Unpatched]:
    patched = patched_release(version)
    return [Unpatched(label, f"etcd {version}", f"etcd {patched}")] if patched else []


async def find_unpatched(
    client: Client, view: ClusterView, probes: Mapping[int, HttpProbe]
) -> list[Unpatched]:
    """Return the unpatched ones among the members in `probes`, whatever the cluster's users."""
    found = []
    for member in view.members:
        if member.id in probes:
            found += await _classify(client, member, probes[member.id].metrics)
    return found


def find_leaking(view: ClusterView, probes: Mapping[int, HttpProbe]) -> list[Unpatched]:
    """Return the members with the read bypass, among those whose metrics show stock etcd."""
    found = []
    for member in view.members:
        metrics = probes[member.id].metrics if member.id in probes else ""
        if member.status is not None and metrics and "\nkvorum_" not in metrics:
            version = parse_version(member.status.version)
            if fixed := patched_release(version, READS_PATCHED):
                releases = f"etcd {version}", f"etcd {fixed}"
                found.append(Unpatched(member.label, *releases, flaw=LEAKS))
    return found


async def _classify(client: Client, member: MemberView, metrics: str) -> list[Unpatched]:
    """Return an item if the member is unpatched stock, or may be; otherwise none."""
    assert member.status is not None
    if_stock = unpatched_stock(member.label, parse_version(member.status.version))
    if metrics:
        return [] if "\nkvorum_" in metrics else if_stock
    if implementation := await implementation_of(client, member.endpoint):
        return if_stock if implementation == STOCK else []
    return [one._replace(doubt="its release is unknown without its metrics") for one in if_stock]


async def exposed(client: Client, view: ClusterView, unpatched: list[Unpatched]) -> list[Unpatched]:
    """Return `unpatched` if authentication is enabled, and a user lacks the root role."""
    if not (unpatched and view.has_quorum):  # without quorum, nothing is applied
        return []
    try:
        is_exposed = await _has_limited_user(client) and await _is_auth_enabled(client, view)
    except PermissionDeniedError:
        return unpatched  # the caller is such a user
    except WireError as error:
        doubt = f"the users cannot be read ({describe(error)})"
        return [one._replace(doubt=doubt) for one in unpatched]
    return unpatched if is_exposed else []


async def _has_limited_user(client: Client) -> bool:
    for name in (await client.auth.user_list()).users:
        with suppress(UserNotFoundError):  # deleted since it was listed
            if "root" not in (await client.auth.user_get(name)).roles:
                return True
    return False


async def _is_auth_enabled(client: Client, view: ClusterView) -> bool:
    if has_auth_status(view):
        return (await client.auth.status()).enabled
    try:  # no user has an empty name, so the error of this login tells
        with suppress(AuthFailedError):
            await client.transport.unary(AUTHENTICATE, AuthenticateRequest(), timeout_s=READ_S_MAX)
    except AuthNotEnabledError:
        return False
    return True
