"""Messages of gRPC in a body that comes in pieces."""

import gzip

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.errors import Code, StatusError, status_of
from kvorum.rpc.grpc.frames import FrameReader, check_encoding, frame


@given(st.lists(st.tuples(st.binary(max_size=300), st.booleans())), st.integers(1, 50))
def test_frames_round_trip(messages: list[tuple[bytes, bool]], cut: int) -> None:
    body = b""
    for message, packed in messages:
        data = gzip.compress(message) if packed else message
        body += bytes((packed,)) + len(data).to_bytes(4, "big") + data
    reader, found = FrameReader(1000, b"gzip"), []
    for at in range(0, len(body), cut):
        reader.feed(body[at : at + cut])
        while (message := reader.take()) is not None:
            found.append(message)
    assert found == [message for message, _ in messages]
    assert reader.size == 0


def refusal(body: bytes, encoding: bytes = b"", size_max: int = 1000) -> tuple[Code, str]:
    reader = FrameReader(size_max, encoding)
    reader.feed(body)
    with pytest.raises(StatusError) as caught:
        reader.take()
    return Code(status_of(caught.value)), caught.value.message


def packed(data: bytes) -> bytes:
    return b"\1" + len(data).to_bytes(4, "big") + data


def test_oversized_message_is_rejected_by_prefix() -> None:
    expected = (
        Code.RESOURCE_EXHAUSTED,
        "grpc: received message larger than max (1001 vs. 1000)",
    )
    assert refusal(frame(b"x" * 1001)[:5]) == expected
    reader = FrameReader(1000)
    reader.feed(frame(b"x" * 1000))
    assert reader.take() == b"x" * 1000


def test_size_limit_applies_after_decompression() -> None:
    body = packed(gzip.compress(b"\0" * 5000, mtime=0))
    code, text = refusal(body, b"gzip")
    assert (code, text) == (
        Code.RESOURCE_EXHAUSTED,
        "grpc: received message larger than max (5000 vs. 1000)",
    )


@pytest.mark.parametrize(
    ("body", "encoding", "reason"),
    [
        (b"\2" + frame(b"a")[1:], b"", "grpc: received unexpected payload format 2"),
        (packed(b"a"), b"", "grpc: compressed flag set with identity or empty encoding"),
        (packed(b"a"), b"identity", "grpc: compressed flag set with identity or empty encoding"),
        (
            packed(b"a" * 20),
            b"gzip",
            "failed to decompress the received message gzip: invalid header",
        ),
        (packed(b"a"), b"gzip", "grpc: failed to decompress the received message unexpected EOF"),
        (packed(gzip.compress(b"abc", mtime=0)[:-3]), b"gzip", "unexpected EOF"),
        (
            packed(gzip.compress(b"abc", mtime=0)[:-8] + b"\0" * 8),
            b"gzip",
            "failed to decompress the received message gzip: invalid checksum",
        ),
    ],
)
def test_corrupt_gzip_is_rejected(body: bytes, encoding: bytes, reason: str) -> None:
    code, text = refusal(body, encoding)
    assert code == Code.INTERNAL
    assert reason in text


def test_unknown_encoding_is_rejected() -> None:
    for known in (b"", b"identity", b"gzip"):
        check_encoding(known)
    with pytest.raises(StatusError, match='Decompressor is not installed for grpc-encoding "br"'):
        check_encoding(b"br")


def test_gzip_message_of_several_members_is_read_whole_within_the_limit() -> None:
    reader = FrameReader(1000, b"gzip")
    reader.feed(packed(gzip.compress(b"ab") + gzip.compress(b"") + gzip.compress(b"c")))
    assert reader.take() == b"abc"
    assert refusal(packed(gzip.compress(b"x" * 600) * 2), b"gzip")[0] == Code.RESOURCE_EXHAUSTED
