"""`--write-out=simple`: the default, line-oriented format."""

from collections.abc import Sequence
from functools import cache

from kvorum.cli.etcdctl.display.base import (
    Display,
    EndpointHash,
    EndpointHealth,
    EndpointStatus,
)
from kvorum.cli.shared.stdio import write, write_error, write_text
from kvorum.golang.quote import quote, to_text
lazy from kvorum.cli.etcdctl.display.changed import Changed
lazy from kvorum.cli.etcdctl.display.roles import role_text
lazy from kvorum.cli.etcdctl.display.rows import (
    alarm_text,
    hash_table,
    member_row,
    status_table,
    truth,
)
lazy from kvorum.proto.kv_pb2 import Event, KeyValue
lazy from kvorum.proto.rpc_pb2 import (
    AlarmResponse,
    AuthRoleGetResponse,
    AuthRoleListResponse,
    AuthStatusResponse,
    AuthUserGetResponse,
    AuthUserListResponse,
    DeleteRangeResponse,
    DowngradeResponse,
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    MemberAddResponse,
    MemberListResponse,
    MemberPromoteResponse,
    MemberRemoveResponse,
    MemberUpdateResponse,
    MoveLeaderResponse,
    PutResponse,
    RangeResponse,
    ResponseHeader,
    TxnResponse,
    WatchResponse,
)


class SimpleDisplay(Display):
    r"""Prints keys and values one per line, raw or (with `is_hex`) as `\x61`."""

    name = "simple"

    def __init__(self, *, is_hex: bool) -> None:
        self._is_hex = is_hex

    def get(self, response: RangeResponse, *, value_only: bool = False) -> None:
        write(b"".join(self._kv(kv, value_only=value_only) for kv in response.kvs))

    def put(self, response: PutResponse) -> None:
        previous = self._kv(response.prev_kv) if response.HasField("prev_kv") else b""
        write(b"OK\n" + previous)

    def delete(self, response: DeleteRangeResponse) -> None:
        write(b"%d\n" % response.deleted + b"".join(map(self._kv, response.prev_kvs)))

    def member_list(self, response: MemberListResponse) -> None:
        _write_rows([member_row(member) for member in response.members])

    def endpoint_health(self, healths: Sequence[EndpointHealth]) -> None:
        for health in healths:
            if health.error:
                write_error(
                    f"{health.endpoint} is unhealthy: failed to commit proposal: {health.error}\n"
                )
            else:
                write_text(
                    f"{health.endpoint} is healthy: successfully committed proposal: "
                    f"took = {health.took}\n"
                )

    def txn(self, response: TxnResponse) -> None:
        write(b"SUCCESS\n" if response.succeeded else b"FAILURE\n")
        for part in response.responses:
            write(b"\n")
            match part.WhichOneof("response"):
                case "response_range":
                    self.get(part.response_range)
                case "response_put":
                    self.put(part.response_put)
                case "response_delete_range":
                    self.delete(part.response_delete_range)

    def watch(self, response: WatchResponse, *, refused: bool = False) -> None:
        parts: list[bytes] = []
        for event in response.events:
            previous = self._kv(event.prev_kv) if event.HasField("prev_kv") else b""
            parts += (_type_line(event.type), previous, self._kv(event.kv))
        write(b"".join(parts))

    def grant(self, response: LeaseGrantResponse) -> None:
        write_text(f"lease {response.ID:016x} granted with TTL({response.TTL}s)\n")

    def revoke(self, lease_id: int, response: LeaseRevokeResponse) -> None:
        write_text(f"lease {lease_id:016x} revoked\n")

    def time_to_live(self, response: LeaseTimeToLiveResponse, *, with_keys: bool) -> None:
        if response.grantedTTL == 0 and response.TTL == -1:
            write_text(f"lease {response.ID:016x} already expired\n")
            return
        text = (
            f"lease {response.ID:016x} granted with TTL({response.grantedTTL}s), "
            f"remaining({response.TTL}s)"
        )
        if with_keys:
            text += f", attached keys([{' '.join(map(to_text, response.keys))}])"
        write_text(text + "\n")

    def keep_alive(self, response: LeaseKeepAliveResponse) -> None:
        write_text(f"lease {response.ID:016x} keepalived with TTL({response.TTL})\n")

    def leases(self, response: LeaseLeasesResponse) -> None:
        lines = [f"found {len(response.leases)} leases\n"]
        lines += [f"{lease.ID:016x}\n" for lease in response.leases]
        write_text("".join(lines))

    def alarm(self, response: AlarmResponse) -> None:
        write_text("".join(f"{alarm_text(alarm)}\n" for alarm in response.alarms))

    def member_add(
        self, name: str, peer_urls: str, response: MemberAddResponse, *, as_learner: bool = False
    ) -> None:
        # The new member's `--initial-cluster`. The response has no name for it yet.
        cluster = ",".join(
            f"{name if member.ID == response.member.ID else member.name}={url}"
            for member in response.members
            for url in member.peerURLs
        )
        added = "added as learner to" if as_learner else "added to"
        write_text(
            f"{_changed(response.member.ID, added, response.header)}\n"
            f"ETCD_NAME={quote(name)}\n"
            f"ETCD_INITIAL_CLUSTER={quote(cluster)}\n"
            f"ETCD_INITIAL_ADVERTISE_PEER_URLS={quote(peer_urls)}\n"
            'ETCD_INITIAL_CLUSTER_STATE="existing"\n'
        )

    def member_remove(self, member_id: int, response: MemberRemoveResponse) -> None:
        write_text(_changed(member_id, "removed from", response.header))

    def member_update(self, member_id: int, response: MemberUpdateResponse) -> None:
        write_text(_changed(member_id, "updated in", response.header))

    def member_promote(self, member_id: int, response: MemberPromoteResponse) -> None:
        write_text(_changed(member_id, "promoted in", response.header))

    def move_leader(self, old_id: int, new_id: int, response: MoveLeaderResponse) -> None:
        write_text(f"Leadership transferred from {old_id:x} to {new_id:x}\n")

    def downgrade(self, action: str, response: DowngradeResponse) -> None:
        write_text(f"Downgrade {action} success, cluster version {response.version}\n")

    def changed(self, text: str, response: Changed) -> None:
        write_text(f"{text}\n")

    def auth_status(self, response: AuthStatusResponse) -> None:
        write_text(
            f"Authentication Status: {truth(response.enabled)}\n"
            f"AuthRevision: {response.authRevision}\n"
        )

    def user_get(self, name: str, response: AuthUserGetResponse) -> None:
        write_text(f"User: {name}\nRoles:{''.join(f' {role}' for role in response.roles)}\n")

    def user_list(self, response: AuthUserListResponse) -> None:
        write_text("".join(f"{name}\n" for name in response.users))

    def role_get(self, name: str, response: AuthRoleGetResponse) -> None:
        write(role_text(name, response))

    def role_list(self, response: AuthRoleListResponse) -> None:
        write_text("".join(f"{name}\n" for name in response.roles))

    def endpoint_status(self, statuses: Sequence[EndpointStatus]) -> None:
        _write_rows(status_table(statuses)[1])  # without the headings

    def endpoint_hash_kv(self, hashes: Sequence[EndpointHash]) -> None:
        _write_rows(hash_table(hashes)[1])  # without the headings

    def _kv(self, kv: KeyValue, *, value_only: bool = False) -> bytes:
        key, value = kv.key, kv.value
        if self._is_hex:
            key, value = _in_hex(key), _in_hex(value)
        return value + b"\n" if value_only else b"%b\n%b\n" % (key, value)


def _changed(member_id: int, what: str, header: ResponseHeader) -> str:
    return f"Member {member_id:16x} {what} cluster {header.cluster_id:16x}\n"


@cache
def _type_line(event_type: int) -> bytes:
    return f"{Event.EventType.Name(event_type)}\n".encode()


def _in_hex(value: bytes) -> bytes:
    digits, text = value.hex().encode(), bytearray(b"\\x00") * len(value)
    text[2::4], text[3::4] = digits[::2], digits[1::2]  # fills in the 00 of each \x00
    return bytes(text)


def _write_rows(rows: Sequence[Sequence[str]]) -> None:
    write_text("".join(", ".join(row) + "\n" for row in rows))
