"""Huffman-coded strings, held against the decoder of the library."""

from __future__ import annotations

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
def test_what_was_encoded_is_decoded(text: bytes) -> None:
    assert decode_huffman(ENCODER.encode(text)) == text


@given(st.binary(max_size=32))
def test_any_bytes_are_taken_or_refused_as_the_library_does(data: bytes) -> None:
    try:
        wanted = library_decode(data)
    except HPACKDecodingError:
        with pytest.raises(HuffmanError):
            decode_huffman(data)
    else:
        assert decode_huffman(data) == wanted
