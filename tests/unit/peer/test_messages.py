"""The two streams between members: what one side writes the other reads, however it is cut."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.errors import DecodeError
from kvorum.peer.messages import MessageDecoder, MessageEncoder
from kvorum.peer.msgapp import ENTRIES_MAX, MsgAppDecoder, MsgAppEncoder
from kvorum.proto.raftpb import Entry, Message, MessageType
from tests.support.seeds import seeds

LOCAL, REMOTE = 0x11, 0x22
U64_MAX = 2**64 - 1

numbers = st.integers(0, U64_MAX)
messages = st.builds(
    Message,
    type=st.sampled_from([MessageType.APP_RESP, MessageType.VOTE, MessageType.READ_INDEX]),
    to=numbers,
    from_=numbers,
    term=numbers,
    log_term=numbers,
    index=numbers,
    entries=st.lists(st.builds(Entry, data=st.none() | st.binary(max_size=40)), max_size=3),
    commit=numbers,
    reject=st.booleans(),
    reject_hint=numbers,
    context=st.none() | st.binary(max_size=9),
)


@st.composite
def appends(draw: st.DrawFn) -> list[Message]:
    """MsgApps as a leader sends them: mostly each behind the one before, at times with a jump."""
    term, index = 1, 5
    made = []
    for _ in range(draw(st.integers(1, 6))):
        log_term = term
        if draw(st.booleans()):
            term += draw(st.integers(0, 1))
            index += draw(st.integers(0, 3))
        count = draw(st.integers(0, 4))
        entries = [
            Entry(term=term, index=index + n + 1, data=draw(st.none() | st.binary(max_size=20)))
            for n in range(count)
        ]
        commit = draw(st.integers(0, index))
        made.append(Message(MessageType.APP, LOCAL, REMOTE, term, log_term, index, entries, commit))
        index += count
    return made


def pieces(data: bytes, size: int) -> list[bytes]:
    return [data[at : at + size] for at in range(0, len(data), size)]


@given(sent=st.lists(messages, max_size=4), size=st.integers(1, 50), legacy=st.booleans())
def test_message_stream_round_trips(sent: list[Message], size: int, legacy: bool) -> None:
    encoder, decoder = MessageEncoder(legacy=legacy), MessageDecoder()
    data = b"".join(encoder.encode(m) + encoder.heartbeat() for m in sent)
    assert [m for piece in pieces(data, size) for m in decoder.feed(piece)] == sent


@given(sent=appends(), size=st.integers(1, 50), legacy=st.booleans())
def test_msgapp_stream_round_trips(sent: list[Message], size: int, legacy: bool) -> None:
    encoder = MsgAppEncoder(legacy=legacy)
    decoder = MsgAppDecoder(remote=REMOTE, local=LOCAL)
    data = b"".join(encoder.encode(m) + encoder.heartbeat() for m in sent)
    assert [m for piece in pieces(data, size) for m in decoder.feed(piece)] == sent


@pytest.fixture(params=["message", "msgapp"])
def stream(request):
    """The encoder and the decoder of either stream: a MsgApp can take both."""
    if request.param == "message":
        return MessageEncoder(legacy=True), MessageDecoder()
    return MsgAppEncoder(legacy=True), MsgAppDecoder(remote=REMOTE, local=LOCAL)


def probe(values, *, index=7, commit=7):
    entries = [Entry(0, 2, index + n + 1, value) for n, value in enumerate(values)]
    return Message(MessageType.APP, LOCAL, REMOTE, 2, 2, index, entries, commit)


def test_repeated_probe_decodes_only_the_added_entries(stream):
    encoder, decoder = stream
    (first,) = decoder.feed(encoder.encode(probe([b"a", b"b"])))
    longer = probe([b"a", b"b", b"c"], commit=9)
    (second,) = decoder.feed(encoder.encode(longer))
    assert second == longer
    assert first == probe([b"a", b"b"])
    assert second.entries[0] is first.entries[0]
    assert second.entries[1] is first.entries[1]


def test_link_heartbeat_frees_the_last_probe(stream):
    encoder, decoder = stream
    sent = probe([b"a"])
    first, second = decoder.feed(encoder.encode(sent) + encoder.heartbeat() + encoder.encode(sent))
    assert first == second == sent
    assert second.entries[0] is not first.entries[0]


def test_similar_probes_round_trip_although_the_receiver_changes_their_lists(stream):
    encoder, decoder = stream
    for seed in seeds(3):
        rng, values = random.Random(seed), []
        for _ in range(500):
            del values[rng.randrange(len(values) + 3) :]
            values += rng.choices([None, b"", b"a", b"b", b"ab", b":"], k=rng.randrange(3))
            sent = probe(values, index=rng.choice([7, 7, 7, 8]), commit=rng.randrange(300))
            (received,) = decoder.feed(encoder.encode(sent))
            assert received == sent
            received.entries.append(Entry())


def test_raft_heartbeat_between_two_probes_keeps_the_entries():
    sent = [probe([b"a"]), Message(MessageType.HEARTBEAT, LOCAL, REMOTE, 2), probe([b"a"])]
    received = MessageDecoder().feed(b"".join(map(MessageEncoder(legacy=False).encode, sent)))
    assert received == sent
    assert received[2].entries[0] is received[0].entries[0]


def test_consecutive_entries_use_short_encoding() -> None:
    """Message by message as stock 3.5.1 writes them: in full, then the short form."""
    encoder = MsgAppEncoder(legacy=True)
    first = Message(MessageType.APP, LOCAL, REMOTE, 2, 2, 7, [Entry(term=2, index=8)], 7)
    second = Message(MessageType.APP, LOCAL, REMOTE, 2, 2, 8, [Entry(term=2, index=9)], 8)
    assert encoder.encode(first)[0] == 2
    entry = second.entries[0].encode()
    assert encoder.encode(second) == (
        b"\x01" + (1).to_bytes(8, "big") + len(entry).to_bytes(8, "big") + entry
        + (8).to_bytes(8, "big")
    )  # fmt: skip


def test_link_heartbeat_matches_stock() -> None:
    assert MessageEncoder(legacy=True).heartbeat().hex() == (
        "000000000000001e" + "08081000180020002800300040004a0a12080a0228001000180050005800"
    )
    assert MessageEncoder(legacy=False).heartbeat().hex() == (
        "0000000000000014" + "0808100018002000280030004000500058006800"
    )
    assert MsgAppEncoder(legacy=False).heartbeat() == b"\0"


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"\xff" * 8, id="length-of-all-ones"),
        pytest.param((2).to_bytes(8, "big") + b"\x08\x80", id="cut-varint"),
    ],
)
def test_malformed_message_is_rejected(data: bytes) -> None:
    with pytest.raises(DecodeError):
        MessageDecoder().feed(data)
    with pytest.raises(DecodeError):
        MsgAppDecoder(remote=REMOTE, local=LOCAL).feed(b"\x02" + data)


def test_unknown_type_and_too_many_entries_are_rejected() -> None:
    with pytest.raises(DecodeError, match="form 3"):
        MsgAppDecoder(remote=REMOTE, local=LOCAL).feed(b"\x03")
    with pytest.raises(DecodeError, match="entries were announced"):
        MsgAppDecoder(remote=REMOTE, local=LOCAL).feed(
            b"\x01" + (ENTRIES_MAX + 1).to_bytes(8, "big")
        )
