"""The encoded ResponseHeader. Every response has one, so it is built from cached parts.

    0a length   08 cluster_id  10 member_id (`_head`)   18 revision   20 raft_term (`_tail`)

Source: docs/facts/client.md, "Messages".
"""

from kvorum.proto.wire import continued, delimited, varint


class Headers:
    """Builds one member's response headers."""

    __slots__ = ("_cached", "_end", "_head", "_high", "_revision", "_start", "_tail")

    def __init__(self, cluster_id: int, member_id: int) -> None:
        self._head = b"\x08%b\x10%b" % (varint(cluster_id), varint(member_id))
        self.set_term(0)

    def set_term(self, term: int) -> None:
        self._tail = b"\x20" + varint(term) if term else b""
        self._revision, self._cached = -1, b""
        self._high = 0
        """The revision's bits above the low 14, for which `_start` and `_end` are cached; or 0."""

    def at(self, revision: int) -> bytes:
        """Return field 1 of a response (tag, length, header). Hot: only two bytes vary."""
        if revision == self._revision:
            return self._cached
        self._revision = revision
        high = revision >> 14
        if high != self._high:
            self._high = high
            last = varint(high) + self._tail
            size = len(self._head) + 3 + len(last)  # 3: the revision's tag and its first two bytes
            self._start = b"\x0a%c%b\x18" % (size, self._head)
            self._end = last
        if high:
            self._cached = self._start + continued(revision) + self._end
        else:
            self._cached = delimited(b"\x0a", self._head + b"\x18" + varint(revision) + self._tail)
        return self._cached

    def without_revision(self) -> bytes:
        """Return the header of responses that have no revision, such as MemberList."""
        return delimited(b"\x0a", self._head + self._tail)
