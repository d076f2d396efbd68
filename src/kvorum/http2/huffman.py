"""HPACK Huffman decoder that consumes a byte per step.

gRPC clients send a different timeout with every call, so it cannot be cached. A node of the code's
tree is numbered by its bits after a leading 1, so the root is 1.

Source: RFC 7541, 5.2 and appendix B.
"""

from kvorum.base.static import Final

_CODE_BITS: Final = (
    "dnsssssssoussussssssssusssssssss6aacd68baa8b8666555666666678f6ca"
    "d67777777777777777777777878djde6f56565666577666567655677777fbeds"
    "kmkkmmmnmnnnnnonoomnonnnnlmnmnnomlkmmnnlnmmolmnnllmlnmnnkmmmnmmn"
    "qqkjmnmpqqqrrqopjlqrrqrollqqsrrrkoklmllnmmppooqnqrqqrrrrrsrrrrrq"
)
"""The length of each byte's code, as a digit in base 36. The code is canonical."""
_END_OF_STRING: Final = 2**31 - 1


class HuffmanError(ValueError):
    """A Huffman-coded string is invalid or incomplete."""


def _leaves() -> dict[int, bytes]:
    leaves: dict[int, bytes] = {}  # the decoded byte, by node
    node, depth = 1, 0
    for bits, byte in sorted((int(digit, 36), byte) for byte, digit in enumerate(_CODE_BITS)):
        node <<= bits - depth
        leaves[node] = bytes((byte,))
        node, depth = node + 1, bits
    return leaves


class _Steps(dict[int, tuple[int, bytes]]):
    """Lazy transition table: `node << 8 | byte` to the next node (shifted) and the symbols.

    At most 65,536 entries: 256 inner nodes times 256 bytes.
    """

    def __missing__(self, at: int) -> tuple[int, bytes]:
        node, symbols = at >> 8, b""
        for shift in range(7, -1, -1):
            node = node << 1 | at >> shift & 1
            if node == _END_OF_STRING:
                raise HuffmanError("Invalid Huffman string")
            if node in _LEAVES:
                node, symbols = 1, symbols + _LEAVES[node]
        step = self[at] = (node << 8, symbols)
        return step


_LEAVES: Final = _leaves()
_STEPS: Final = _Steps()


def decode_huffman(data: bytes) -> bytes:
    """Decode a Huffman-coded string.

    Raises:
        HuffmanError: the code is invalid or incomplete.
    """
    state, steps, parts = 1 << 8, _STEPS, []
    for byte in data:
        state, symbols = steps[state | byte]
        parts.append(symbols)
    node = state >> 8
    if node > 0xFF or node & node + 1:  # the padding is up to seven 1 bits
        raise HuffmanError("Incomplete Huffman string")
    return b"".join(parts)
