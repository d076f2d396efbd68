"""`--write-out=json`: the structs of etcd's Go client as Go's encoding/json writes them."""

from collections.abc import Sequence
from typing import Any

from google.protobuf.message import Message

from kvorum.cli.etcdctl.display.base import EndpointHash, EndpointHealth, EndpointStatus
from kvorum.cli.etcdctl.display.responses import ResponseDisplay
from kvorum.cli.shared.output_version import V3_7, is_since
from kvorum.cli.shared.stdio import write_text
from kvorum.golang.json import encode, fields_of
from kvorum.proto.rpc_pb2 import (
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    Member,
    MemberAddResponse,
    MemberListResponse,
    MemberPromoteResponse,
    MemberRemoveResponse,
    MemberUpdateResponse,
    WatchResponse,
)

_WITH_MEMBERS = (
    MemberAddResponse,
    MemberListResponse,
    MemberPromoteResponse,
    MemberRemoveResponse,
    MemberUpdateResponse,
)
_IDS = ("ID", "cluster_id", "member_id")


class JsonDisplay(ResponseDisplay):
    """One line of JSON for each result."""

    name = "json"

    def __init__(self, *, is_hex: bool) -> None:
        self._is_hex = is_hex

    def show(self, value: Message | dict[str, Any] | list[Any]) -> None:
        if self._is_hex and isinstance(value, _WITH_MEMBERS) and is_since(V3_7, self.version):
            value = _with_hex_ids(value)
        write_text(encode(value) + "\n")

    def watch(self, response: WatchResponse, *, refused: bool = False) -> None:
        shown: dict[str, Any] = {
            "Header": {} if refused else response.header,
            "Events": None if refused else list(response.events),
            "CompactRevision": response.compact_revision,
            "Canceled": response.canceled,
            "Created": False,
        }
        if is_since(V3_7, self.version):
            # Go's client keeps the reason of a refusal in a private field.
            reason = "" if refused else response.cancel_reason
            shown |= {"Events": shown["Events"] or None, "CancelReason": reason}
        self.show(shown)

    def grant(self, response: LeaseGrantResponse) -> None:
        self.show(
            _flat(response) | {"ID": response.ID, "TTL": response.TTL, "Error": response.error}
        )

    def revoke(self, lease_id: int, response: LeaseRevokeResponse) -> None:
        self.show(response)

    def time_to_live(self, response: LeaseTimeToLiveResponse, *, with_keys: bool) -> None:
        self.show(
            _flat(response)
            | {
                "id": response.ID,
                "ttl": response.TTL,
                "granted-ttl": response.grantedTTL,
                "keys": list(response.keys) or None,
            }
        )

    def keep_alive(self, response: LeaseKeepAliveResponse) -> None:
        self.show(_flat(response) | {"ID": response.ID, "TTL": response.TTL})

    def leases(self, response: LeaseLeasesResponse) -> None:
        leases = [{"id": lease.ID} for lease in response.leases]
        self.show(_flat(response) | {"leases": leases})

    def member_list(self, response: MemberListResponse) -> None:
        if not self._is_hex or is_since(V3_7, self.version):
            self.show(response)
            return
        header = response.header
        self.show(
            {
                "header": {
                    "cluster_id": f"{header.cluster_id:x}",
                    "member_id": f"{header.member_id:x}",
                    "raft_term": header.raft_term,
                },
                "members": [self._hex_member(member) for member in response.members],
            }
        )

    def _hex_member(self, member: Member) -> dict[str, Any]:
        # Before 3.7, stock's struct for --hex lacks isLearner, and 3.5 has `clientURLS`.
        return {
            "ID": f"{member.ID:x}",
            "name": member.name,
            "peerURLs": list(member.peerURLs) or None,
            "clientURLs" if self.hex_ids else "clientURLS": list(member.clientURLs) or None,
        }

    def endpoint_health(self, healths: Sequence[EndpointHealth]) -> None:
        values = []
        for health in healths:
            value: dict[str, Any] = {
                "endpoint": health.endpoint,
                "health": health.healthy,
                "took": health.took,
            }
            if health.error:
                value["error"] = health.error
            values.append(value)
        self.show(values)

    def endpoint_status(self, statuses: Sequence[EndpointStatus]) -> None:
        self.show([{"Endpoint": one.endpoint, "Status": one.response} for one in statuses])

    def endpoint_hash_kv(self, hashes: Sequence[EndpointHash]) -> None:
        self.show([{"Endpoint": one.endpoint, "HashKV": one.response} for one in hashes])


def _with_hex_ids(message: Message) -> dict[str, Any]:
    """Return the fields of a response about members, with all IDs as hexadecimal strings."""
    fields = fields_of(message)
    for name, value in fields.items():
        if name in _IDS:
            fields[name] = f"{value:x}"
        elif name == "members":
            fields[name] = list(map(_with_hex_ids, value))
        elif isinstance(value, Message):
            fields[name] = _with_hex_ids(value)
    return fields


def _flat(response: Message) -> dict[str, Any]:
    """Return the header's fields, which Go's client embeds in its lease responses."""
    return fields_of(getattr(response, "header"))  # noqa: B009 - every response has one
