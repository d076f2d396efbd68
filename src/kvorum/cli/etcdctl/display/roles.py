"""A role's read and write permissions in the simple output format."""

from kvorum.golang.quote import to_bytes
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.ranges import EVERYTHING_AFTER, prefix_end
from kvorum.proto.rpc_pb2 import AuthRoleGetResponse

_KINDS = (
    (b"KV Read:\n", {Permission.READ, Permission.READWRITE}),
    (b"KV Write:\n", {Permission.WRITE, Permission.READWRITE}),
)


def role_text(name: str, response: AuthRoleGetResponse) -> bytes:
    parts = [b"Role " + to_bytes(name) + b"\n"]
    for heading, kinds in _KINDS:
        parts.append(heading)
        parts += [_line(one) for one in response.perm if one.permType in kinds]
    return b"".join(parts)


def _line(permission: Permission) -> bytes:
    key, range_end = permission.key, permission.range_end
    text = range_text(key, range_end)
    if range_end != EVERYTHING_AFTER and range_end == prefix_end(key):
        text += b" (prefix " + key + b")"
    return b"\t" + text + b"\n"


def range_text(key: bytes, range_end: bytes) -> bytes:
    if not range_end:
        return key
    if range_end == EVERYTHING_AFTER:  # "\0"; stock prints no closing bracket
        return b"[" + key + b", <open ended>"
    return b"[" + key + b", " + range_end + b")"
