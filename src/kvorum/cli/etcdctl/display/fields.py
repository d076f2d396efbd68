"""`--write-out=fields`: one `"Name" : value` line per field, with Go-quoted strings."""

import re
from collections.abc import Sequence
from typing import Final

from kvorum.cli.etcdctl.display.base import (
    Display,
    EndpointHash,
    EndpointHealth,
    EndpointStatus,
)
from kvorum.cli.etcdctl.display.rows import truth
from kvorum.cli.shared.output_version import V3_6, is_since
from kvorum.cli.shared.stdio import write_text
from kvorum.golang.quote import quote
from kvorum.proto.alarms import alarm_name
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.rpc_pb2 import (
    AlarmResponse,
    AuthRoleGetResponse,
    AuthRoleListResponse,
    DeleteRangeResponse,
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    MemberListResponse,
    PutResponse,
    RangeResponse,
    ResponseHeader,
    TxnResponse,
    WatchResponse,
)
lazy from kvorum.cli.etcdctl.display.changed import Changed

Lines = list[str]

_ID: Final = re.compile(r'"(ClusterID|MemberID|ID|Lease|PrevLease)" : ([0-9]+)')


class FieldsDisplay(Display):
    """Prints one field per line."""

    name = "fields"

    def _print(self, lines: Lines, *, of_lease: bool = False) -> None:
        """Print the lines. With `of_lease`, "ID" is a lease ID, which stock zero-pads in hex."""
        if self.hex_ids:
            lines = [_in_hex(line, of_lease=of_lease) for line in lines]
        write_text("\n".join([*lines, ""]))

    def get(self, response: RangeResponse, *, value_only: bool = False) -> None:
        self._print(_get(response))

    def put(self, response: PutResponse) -> None:
        self._print(_put(response))

    def delete(self, response: DeleteRangeResponse) -> None:
        self._print(_delete(response))

    def txn(self, response: TxnResponse) -> None:
        lines = [*_header(response.header), f'"Succeeded" : {truth(response.succeeded)}']
        for part in response.responses:
            match part.WhichOneof("response"):
                case "response_range":
                    lines += _get(part.response_range)
                case "response_put":
                    lines += _put(part.response_put)
                case "response_delete_range":
                    lines += _delete(part.response_delete_range)
        self._print(lines)

    def watch(self, response: WatchResponse, *, refused: bool = False) -> None:
        lines = _header(ResponseHeader() if refused else response.header)
        for event in response.events:
            lines.append(f'"Type" : {Event.EventType.Name(event.type)}')
            if event.HasField("prev_kv"):
                lines += _kv("Prev", event.prev_kv)
            lines += _kv("", event.kv)
        self._print(lines)

    def grant(self, response: LeaseGrantResponse) -> None:
        self._print(_lease(response), of_lease=True)

    def revoke(self, lease_id: int, response: LeaseRevokeResponse) -> None:
        self._print(_header(response.header))

    def time_to_live(self, response: LeaseTimeToLiveResponse, *, with_keys: bool) -> None:
        lines = [*_lease(response), f'"GrantedTTL" : {response.grantedTTL}']
        lines += [f'"Key" : {quote(key)}' for key in response.keys]
        self._print(lines, of_lease=True)

    def keep_alive(self, response: LeaseKeepAliveResponse) -> None:
        self._print(_lease(response), of_lease=True)

    def leases(self, response: LeaseLeasesResponse) -> None:
        ids = (f'"ID" : {lease.ID}' for lease in response.leases)
        self._print([*_header(response.header), *ids], of_lease=True)

    def alarm(self, response: AlarmResponse) -> None:
        # Disarming all alarms yields no header; stock 3.5.1 panics on that.
        lines = _header(response.header) if response.HasField("header") else []
        for alarm in response.alarms:
            lines += [f'"MemberID" : {alarm.memberID}']
            lines += [f'"AlarmType" : {alarm_name(alarm.alarm)}', ""]
        self._print(lines)

    def member_list(self, response: MemberListResponse) -> None:
        lines = _header(response.header)
        for member in response.members:
            lines += [f'"ID" : {member.ID}', f'"Name" : {quote(member.name)}']
            lines += [f'"PeerURL" : {quote(url)}' for url in member.peerURLs]
            lines += [f'"ClientURL" : {quote(url)}' for url in member.clientURLs]
            lines += [f'"IsLearner" : {truth(member.isLearner)}', ""]
        self._print(lines)

    def changed(self, text: str, response: Changed) -> None:
        self._print(_header(response.header))

    def role_get(self, name: str, response: AuthRoleGetResponse) -> None:
        lines = _header(response.header)
        for permission in response.perm:
            lines += [
                f'"PermType" :  {Permission.Type.Name(permission.permType)}',
                f'"Key" : {quote(permission.key)}',
                f'"RangeEnd" : {quote(permission.range_end)}',
            ]
        self._print(lines)

    def role_list(self, response: AuthRoleListResponse) -> None:
        roles = "".join(f" {quote(role)}" for role in response.roles)
        self._print([*_header(response.header), f'"Roles" :{roles}'])

    def endpoint_health(self, healths: Sequence[EndpointHealth]) -> None:
        lines: Lines = []
        for health in healths:
            lines += [
                f'"Endpoint" : {quote(health.endpoint)}',
                f'"Health" : {truth(health.healthy)}',
                f'"Took" : {health.took}',
                f'"Error" : {health.error}',
                "",
            ]
        self._print(lines)

    def endpoint_status(self, statuses: Sequence[EndpointStatus]) -> None:
        lines: Lines = []
        for status in statuses:
            lines += [*_header(status.response.header), *_status(status), ""]
        self._print(lines)

    def endpoint_hash_kv(self, hashes: Sequence[EndpointHash]) -> None:
        lines: Lines = []
        for one in hashes:
            lines += [
                *_header(one.response.header),
                f'"Endpoint" : {quote(one.endpoint)}',
                f'"Hash" : {one.response.hash}',
            ]
            if one.response.hash_revision:
                lines.append(f'"HashRevision" : {one.response.hash_revision}')
            lines.append("")
        self._print(lines)


def _in_hex(line: str, *, of_lease: bool) -> str:
    """Return the line with its number in hexadecimal if it is an ID."""
    found = _ID.fullmatch(line)
    if found is None:
        return line
    width = 16 if found[1].endswith("Lease") or (of_lease and found[1] == "ID") else 0
    return f'"{found[1]}" : {int(found[2]):0{width}x}'


def _header(header: ResponseHeader) -> Lines:
    return [
        f'"ClusterID" : {header.cluster_id}',
        f'"MemberID" : {header.member_id}',
        f'"Revision" : {header.revision}',
        f'"RaftTerm" : {header.raft_term}',
    ]


def _lease(
    response: LeaseGrantResponse | LeaseTimeToLiveResponse | LeaseKeepAliveResponse,
) -> Lines:
    return [*_header(response.header), f'"ID" : {response.ID}', f'"TTL" : {response.TTL}']


def _kv(prefix: str, kv: KeyValue) -> Lines:
    return [
        f'"{prefix}Key" : {quote(kv.key)}',
        f'"{prefix}CreateRevision" : {kv.create_revision}',
        f'"{prefix}ModRevision" : {kv.mod_revision}',
        f'"{prefix}Version" : {kv.version}',
        f'"{prefix}Value" : {quote(kv.value)}',
        f'"{prefix}Lease" : {kv.lease}',
    ]


def _status(status: EndpointStatus) -> Lines:
    response = status.response
    is_36 = is_since(V3_6, response.version)
    lines = [f'"Version" : {quote(response.version)}']
    if is_36:
        lines.append(f'"StorageVersion" : {quote(response.storageVersion)}')
    lines.append(f'"DBSize" : {response.dbSize}')
    if is_36:
        lines.append(f'"DBSizeInUse" : {response.dbSizeInUse}')
        lines.append(f'"DBSizeQuota" : {response.dbSizeQuota}')
    lines += [
        f'"Leader" : {response.leader}',
        f'"IsLearner" : {truth(response.isLearner)}',
        f'"RaftIndex" : {response.raftIndex}',
        *([] if is_36 else [f'"RaftTerm" : {response.raftTerm}']),
        f'"RaftAppliedIndex" : {response.raftAppliedIndex}',
        f'"Errors" : [{" ".join(response.errors)}]',
        f'"Endpoint" : {quote(status.endpoint)}',
    ]
    if is_36:
        lines.append(f'"DowngradeTargetVersion" : {quote(response.downgradeInfo.targetVersion)}')
        lines.append(f'"DowngradeEnabled" : {truth(response.downgradeInfo.enabled)}')
    return lines


def _get(response: RangeResponse) -> Lines:
    lines = _header(response.header)
    for kv in response.kvs:
        lines += _kv("", kv)
    return [*lines, f'"More" : {truth(response.more)}', f'"Count" : {response.count}']


def _put(response: PutResponse) -> Lines:
    lines = _header(response.header)
    return lines + _kv("Prev", response.prev_kv) if response.HasField("prev_kv") else lines


def _delete(response: DeleteRangeResponse) -> Lines:
    lines = [*_header(response.header), f'"Deleted" : {response.deleted}']
    for kv in response.prev_kvs:
        lines += _kv("Prev", kv)
    return lines
