"""Huffman-coded strings, held against the decoder of the library."""

import pytest
from hpack.exceptions import HPACKDecodingError
from hpack.huffman import HuffmanEncoder
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH
from hpack.huffman_table import decode_huffman as library_decode
from hypothesis import given
from hypothesis import strategies as st

from kvorum.http2.huffman import HuffmanError, decode_huffman

ENCODER = HuffmanEncoder(REQUEST_CODES, REQUEST_CODES_LENGTH)


@given(st.binary(max_size=64))
def test_huffman_round_trips(text: bytes) -> None:
    assert decode_huffman(ENCODER.encode(text)) == text


@given(st.binary(max_size=32))
def test_arbitrary_bytes_decode_as_in_library(data: bytes) -> None:
    try:
        wanted = library_decode(data)
    except HPACKDecodingError:
        with pytest.raises(HuffmanError):
            decode_huffman(data)
    else:
        assert decode_huffman(data) == wanted
