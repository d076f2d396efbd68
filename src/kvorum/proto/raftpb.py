"""Raft's messages as plain slotted classes, with their own encoder and decoder.

They are created for every proposal, and an `Entry` costs a third of a protobuf object. etcd also
writes zero scalars that proto3 omits. A test checks the bytes against `raft.proto`.

Source: etcd raft raftpb/raft.proto; which zero fields are written: docs/facts/disk.md, "Raft
records", and docs/facts/peer.md, "Raft messages".
"""

import re
from dataclasses import dataclass, field
from enum import IntEnum
from functools import lru_cache
from typing import Final

from kvorum.errors import DecodeError
from kvorum.proto.wire import delimited, read_field, read_varint, varint


class EntryType(IntEnum):
    """The type of a Raft entry's data."""

    NORMAL = 0
    CONF_CHANGE = 1
    CONF_CHANGE_V2 = 2


class MessageType(IntEnum):
    """The type of a Raft message. Numbers 19 to 23 are local to a member."""

    HUP = 0
    BEAT = 1
    PROP = 2
    APP = 3
    APP_RESP = 4
    VOTE = 5
    VOTE_RESP = 6
    SNAP = 7
    HEARTBEAT = 8
    HEARTBEAT_RESP = 9
    UNREACHABLE = 10
    SNAP_STATUS = 11
    CHECK_QUORUM = 12
    TRANSFER_LEADER = 13
    TIMEOUT_NOW = 14
    READ_INDEX = 15
    READ_INDEX_RESP = 16
    PRE_VOTE = 17
    PRE_VOTE_RESP = 18
    STORAGE_APPEND = 19
    STORAGE_APPEND_RESP = 20
    STORAGE_APPLY = 21
    STORAGE_APPLY_RESP = 22
    FORGET_LEADER = 23


class ConfChangeType(IntEnum):
    """One step of a configuration change."""

    ADD_NODE = 0
    REMOVE_NODE = 1
    UPDATE_NODE = 2
    ADD_LEARNER_NODE = 3


class ConfChangeTransition(IntEnum):
    """How a change of several steps enters and leaves the joint configuration."""

    AUTO = 0
    JOINT_IMPLICIT = 1
    JOINT_EXPLICIT = 2


class Entry:
    """A Raft log entry. `data` is None in a new leader's entry, which differs from b""."""

    __slots__ = ("data", "index", "term", "type")

    def __init__(
        self, type: int = 0, term: int = 0, index: int = 0, data: bytes | None = None
    ) -> None:
        self.type = type
        self.term = term
        self.index = index
        self.data = data

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Entry) and (
            (self.index, self.term, self.type, self.data)
            == (other.index, other.term, other.type, other.data)
        )

    def __repr__(self) -> str:
        size = "None" if self.data is None else f"{len(self.data)}B"
        return f"Entry({self.term}/{self.index} type={self.type} data={size})"

    def encode(self) -> bytes:
        return self.head() + (self.data or b"")

    def head(self) -> bytes:
        """Return the encoding up to the bytes of `data`, for a caller that joins it with more."""
        head = b"\x08%b\x10%b\x18%b" % (varint(self.type), varint(self.term), varint(self.index))
        data = self.data
        return head if data is None else b'%b"%b' % (head, varint(len(data)))

    @classmethod
    def decode(cls, data: bytes) -> Entry:
        return decode_entry(data, 0, len(data))


def decode_entry(data: bytes, start: int, end: int) -> Entry:
    """Decode the entry in `data[start:end]`, without copying that first."""
    return _quick_entry(data, start, end) or _any_entry(data[start:end])


def _quick_entry(data: bytes, at: int, end: int) -> Entry | None:
    """Decode an entry in etcd's encoding with typical field sizes, or return None.

    It takes a third of the time of `_any_entry`, on every entry at startup and on a follower.
    It expects 0x08 type, 0x10 term, 0x18 index and 0x22 data, with varints of up to 1, 1, 4 and 2
    bytes, which it decodes inline.
    """
    if end - at < 9:
        return None
    kind, term, index, place = data[at + 1], data[at + 3], data[at + 5], at + 6
    if data[at] != 0x08 or kind > 2 or data[at + 2] != 0x10 or term >= 0x80 or data[at + 4] != 0x18:
        return None
    if index >= 0x80:
        index, place = (index & 0x7F) | (data[place] << 7), place + 1
        if index >= 0x4000:
            index, place = (index & 0x3FFF) | (data[place] << 14), place + 1
            if index >= 0x20_0000:
                index, place = (index & 0x1F_FFFF) | (data[place] << 21), place + 1
                if index >= 0x1000_0000:
                    return None
    if end < place + 3 or data[place] != 0x22:
        return None
    length, start = data[place + 1], place + 2
    if length >= 0x80:
        length, start = (length & 0x7F) | (data[start] << 7), start + 1
        if length >= 0x4000:
            return None
    return Entry(kind, term, index, data[start:end]) if start + length == end else None


def _any_entry(data: bytes) -> Entry:
    entry = Entry()
    offset, end = 0, len(data)
    while offset < end:
        number, _, value, offset = read_field(data, offset)
        if number == 4:
            entry.data = _bytes(value)
        elif number == 3:
            entry.index = _int(value)
        elif number == 2:
            entry.term = _int(value)
        elif number == 1:
            entry.type = _int(value)
    return entry


@dataclass(slots=True, init=False)
class HardState:
    """A member's persistent state: its term, its vote, and the commit index."""

    term: int
    vote: int
    commit: int

    def __init__(self, term: int = 0, vote: int = 0, commit: int = 0) -> None:
        self.term = term
        self.vote = vote
        self.commit = commit

    def encode(self) -> bytes:
        return b"\x08%b\x10%b\x18%b" % (varint(self.term), varint(self.vote), varint(self.commit))

    @classmethod
    def decode(cls, data: bytes) -> HardState:
        state = cls()
        for number, value in _fields(data):
            if number == 1:
                state.term = _int(value)
            elif number == 2:
                state.vote = _int(value)
            elif number == 3:
                state.commit = _int(value)
        return state


@dataclass(slots=True)
class ConfState:
    """The voters and learners, including those of a joint configuration."""

    voters: list[int] = field(default_factory=list)
    learners: list[int] = field(default_factory=list)
    voters_outgoing: list[int] = field(default_factory=list)
    learners_next: list[int] = field(default_factory=list)
    auto_leave: bool = False

    def encode(self) -> bytes:
        parts: list[bytes] = []
        for tag, ids in (
            (b"\x08", self.voters),
            (b"\x10", self.learners),
            (b"\x18", self.voters_outgoing),
            (b"\x20", self.learners_next),
        ):
            parts.extend(tag + varint(n) for n in ids)
        parts.append(b"\x28\x01" if self.auto_leave else b"\x28\x00")
        return b"".join(parts)

    @classmethod
    def decode(cls, data: bytes) -> ConfState:
        state = cls()
        lists = (state.voters, state.learners, state.voters_outgoing, state.learners_next)
        for number, value in _fields(data):
            if 1 <= number <= 4:
                lists[number - 1].extend(_ints(value))
            elif number == 5:
                state.auto_leave = bool(_int(value))
        return state


@dataclass(slots=True)
class SnapshotMetadata:
    """A snapshot's index and term, and the configuration at that index."""

    conf_state: ConfState = field(default_factory=ConfState)
    index: int = 0
    term: int = 0

    def encode(self) -> bytes:
        return b"%b\x10%b\x18%b" % (
            delimited(b"\x0a", self.conf_state.encode()),
            varint(self.index),
            varint(self.term),
        )

    @classmethod
    def decode(cls, data: bytes) -> SnapshotMetadata:
        metadata = cls()
        for number, value in _fields(data):
            if number == 1:
                metadata.conf_state = ConfState.decode(_bytes(value))
            elif number == 2:
                metadata.index = _int(value)
            elif number == 3:
                metadata.term = _int(value)
        return metadata


@dataclass(slots=True)
class Snapshot:
    """The state machine at a log position. `metadata.index` 0 means no snapshot."""

    data: bytes | None = None
    metadata: SnapshotMetadata = field(default_factory=SnapshotMetadata)

    def encode(self) -> bytes:
        head = b"" if self.data is None else delimited(b"\x0a", self.data)
        return head + delimited(b"\x12", self.metadata.encode())

    @classmethod
    def decode(cls, data: bytes) -> Snapshot:
        snapshot = cls()
        for number, value in _fields(data):
            if number == 1:
                snapshot.data = _bytes(value)
            elif number == 2:
                snapshot.metadata = SnapshotMetadata.decode(_bytes(value))
        return snapshot


@dataclass(slots=True)
class ConfChangeSingle:
    """One step of a `ConfChangeV2`."""

    type: int = 0
    node_id: int = 0

    def encode(self) -> bytes:
        return b"\x08%b\x10%b" % (varint(self.type), varint(self.node_id))

    @classmethod
    def decode(cls, data: bytes) -> ConfChangeSingle:
        change = cls()
        for number, value in _fields(data):
            if number == 1:
                change.type = _int(value)
            elif number == 2:
                change.node_id = _int(value)
        return change


@dataclass(slots=True)
class ConfChange:
    """A change of one member, the only kind that etcd writes."""

    id: int = 0
    type: int = 0
    node_id: int = 0
    context: bytes | None = None

    def encode(self) -> bytes:
        head = b"\x08%b\x10%b\x18%b" % (varint(self.id), varint(self.type), varint(self.node_id))
        return head if self.context is None else head + delimited(b"\x22", self.context)

    @classmethod
    def decode(cls, data: bytes) -> ConfChange:
        change = cls()
        for number, value in _fields(data):
            if number == 1:
                change.id = _int(value)
            elif number == 2:
                change.type = _int(value)
            elif number == 3:
                change.node_id = _int(value)
            elif number == 4:
                change.context = _bytes(value)
        return change

    def as_v2(self) -> ConfChangeV2:
        return ConfChangeV2(
            changes=[ConfChangeSingle(self.type, self.node_id)], context=self.context
        )


@dataclass(slots=True)
class ConfChangeV2:
    """A change of several members. An empty one leaves the joint configuration."""

    transition: int = 0
    changes: list[ConfChangeSingle] = field(default_factory=list)
    context: bytes | None = None

    def encode(self) -> bytes:
        parts = [b"\x08" + varint(self.transition)]
        parts.extend(delimited(b"\x12", change.encode()) for change in self.changes)
        if self.context is not None:
            parts.append(delimited(b"\x1a", self.context))
        return b"".join(parts)

    @classmethod
    def decode(cls, data: bytes) -> ConfChangeV2:
        change = cls()
        for number, value in _fields(data):
            if number == 1:
                change.transition = _int(value)
            elif number == 2:
                change.changes.append(ConfChangeSingle.decode(_bytes(value)))
            elif number == 3:
                change.context = _bytes(value)
        return change


class EntryCache:
    """The entries of a stream's last MsgApp, encoded and decoded.

    A stock leader repeats a probe, with up to 1 MiB of entries, for every heartbeat response until
    the probe is acknowledged, and every linearizable read sends a heartbeat. Decoding each copy
    would delay the acknowledgement, and so cause more copies. A copy begins with the same bytes
    of entries, so only those that the leader has added since are decoded.
    """

    __slots__ = ("encoded", "entries")

    def __init__(self) -> None:
        self.encoded = b""
        self.entries: list[Entry] = []

    def clear(self) -> None:
        self.encoded, self.entries = b"", []


class Message:
    """A Raft message: between members or, for the storage types, within one."""

    __slots__ = (
        "commit",
        "context",
        "entries",
        "from_",
        "index",
        "log_term",
        "reject",
        "reject_hint",
        "responses",
        "snapshot",
        "term",
        "to",
        "type",
        "vote",
    )

    def __init__(
        self,
        type: int = 0,
        to: int = 0,
        from_: int = 0,
        term: int = 0,
        log_term: int = 0,
        index: int = 0,
        entries: list[Entry] | None = None,
        commit: int = 0,
        snapshot: Snapshot | None = None,
        reject: bool = False,
        reject_hint: int = 0,
        context: bytes | None = None,
        vote: int = 0,
        responses: list[Message] | None = None,
    ) -> None:
        self.type = type
        self.to = to
        self.from_ = from_
        self.term = term
        self.log_term = log_term
        self.index = index
        self.entries = [] if entries is None else entries
        self.commit = commit
        self.snapshot = snapshot
        self.reject = reject
        self.reject_hint = reject_hint
        self.context = context
        self.vote = vote
        self.responses = [] if responses is None else responses

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Message) and self.encode() == other.encode()

    def __repr__(self) -> str:
        return (
            f"Message({MessageType(self.type).name} {self.from_:x}->{self.to:x} term={self.term} "
            f"log={self.log_term}/{self.index} commit={self.commit} entries={len(self.entries)})"
        )

    def encode(self, *, legacy_snapshot_field: bool = False) -> bytes:
        """Encode the message as etcd 3.6 does.

        With `legacy_snapshot_field`, as 3.4 and 3.5 do: always field 9 (snapshot), never 13 (vote).
        """
        head = _head(self.type, self.to, self.from_, self.term)
        parts = [head, varint(self.log_term), b"\x30", varint(self.index)]
        for entry in self.entries:
            start, data = entry.head(), entry.data or b""
            parts += (b"\x3a", varint(len(start) + len(data)), start, data)
        parts += (b"\x40", varint(self.commit))
        if self.snapshot is not None:
            parts.append(delimited(b"\x4a", self.snapshot.encode()))
        elif legacy_snapshot_field:
            parts.append(_NO_SNAPSHOT)
        parts += (b"\x50\x01\x58" if self.reject else b"\x50\x00\x58", varint(self.reject_hint))
        if self.context is not None:
            parts.append(delimited(b"\x62", self.context))
        if not legacy_snapshot_field:
            parts += (b"\x68", varint(self.vote))
        for response in self.responses:
            parts.append(delimited(b"\x72", response.encode()))
        return b"".join(parts)

    @classmethod
    def decode(cls, data: bytes, cache: EntryCache | None = None) -> Message:
        """Decode a peer's message.

        Field 14 (`responses`) is skipped. Only a member's messages to its own storage have it, and
        its nesting would cost memory in the square of the size.
        """
        message = _quick_message(data, cache)
        if message is not None:
            return message
        message = cls()
        for number, value in _fields(data):
            if number == 7:
                message.entries.append(Entry.decode(_bytes(value)))
            elif number == 9:
                snapshot = Snapshot.decode(_bytes(value))
                # 3.4 and 3.5 send an empty snapshot in every message.
                message.snapshot = snapshot if snapshot.metadata.index else None
            elif number == 10:
                message.reject = bool(_int(value))
            elif number == 12:
                message.context = _bytes(value)
            elif number in _MESSAGE_SCALARS:
                setattr(message, _MESSAGE_SCALARS[number], _int(value))
        return message


@lru_cache(maxsize=256)
def _head(kind: int, to: int, from_: int, term: int) -> bytes:
    """Encode a message up to the value of `log_term`. Member IDs are long, and repeat."""
    return b"\x08%b\x10%b\x18%b\x20%b\x28" % (varint(kind), varint(to), varint(from_), varint(term))


@lru_cache(maxsize=256)
def _head_values(head: bytes) -> tuple[int, ...]:  # the numbers from `type` to `log_term`
    return tuple([_int(value) for _, value in _fields(head)])


def _quick_message(data: bytes, cache: EntryCache | None) -> Message | None:
    """Decode a message in etcd's encoding that is no rejection or snapshot, or return None."""
    head = _HEAD.match(data)
    if head is None:
        return None
    kind, to, from_, term, log_term = _head_values(head[1])
    index, offset = read_varint(data, head.end())
    if kind != _APP:
        cache = None  # or each heartbeat between two probes would replace the entries
    first = offset
    entries: list[Entry] = []
    if cache is not None and data.startswith(cache.encoded, first):
        entries, offset = cache.entries.copy(), first + len(cache.encoded)
    while offset < len(data) and data[offset] == 0x3A:  # the tag of `entries`
        size, start = read_varint(data, offset + 1)
        offset = start + size
        if offset > len(data):
            return None
        entries.append(decode_entry(data, start, offset))
    tail = _TAIL.fullmatch(data, offset)
    if tail is None:
        return None
    if cache is not None:
        cache.encoded, cache.entries = data[first:offset], entries.copy()
    commit = read_varint(data, offset + 1)[0]
    # No snapshot, no rejection and no hint; then the context.
    return Message(kind, to, from_, term, log_term, index, entries, commit, None, False, 0, tail[1])


_APP: Final[int] = MessageType.APP
_NO_SNAPSHOT: Final = delimited(b"\x4a", Snapshot().encode())
_VARINT: Final = b"[\x80-\xff]{0,9}[\0-\x7f]"
_HEAD: Final = re.compile(b"(\x08V\x10V\x18V V[(]V)0".replace(b"V", _VARINT))
"""The fields from `type` to `log_term`, as the group, and the tag of `index`."""
_TAIL: Final = re.compile(
    b"@%b(?:%b)?P\0X\0(?:b\x08(.{8}))?(?:h\0)?" % (_VARINT, re.escape(_NO_SNAPSHOT)), re.DOTALL
)
"""The fields from `commit` on. The group is the context of a ReadIndex request."""

_MESSAGE_SCALARS = {
    1: "type",
    2: "to",
    3: "from_",
    4: "term",
    5: "log_term",
    6: "index",
    8: "commit",
    11: "reject_hint",
    13: "vote",
}


def _fields(data: bytes) -> list[tuple[int, int | bytes]]:
    """Return the number and the value of each protobuf field in `data`."""
    fields = []
    offset, end = 0, len(data)
    while offset < end:
        number, _, value, offset = read_field(data, offset)
        fields.append((number, value))
    return fields


def _int(value: int | bytes) -> int:
    if isinstance(value, bytes):
        raise DecodeError("bytes where a number was expected")
    return value


def _bytes(value: int | bytes) -> bytes:
    if isinstance(value, int):
        raise DecodeError("a number where bytes were expected")
    return value


def _ints(value: int | bytes) -> list[int]:
    """Decode a repeated integer field, packed or not."""
    if isinstance(value, int):
        return [value]
    numbers, offset = [], 0
    while offset < len(value):
        number, offset = read_varint(value, offset)
        numbers.append(number)
    return numbers
