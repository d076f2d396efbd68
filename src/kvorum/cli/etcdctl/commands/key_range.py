"""Builds a key range from positional arguments, --prefix and --from-key."""

from collections.abc import Sequence

from kvorum.cli.shared.exits import bad_args
from kvorum.golang.quote import to_bytes
from kvorum.proto.ranges import from_key_range, prefix_range


def key_range(words: Sequence[str], *, prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """Return `(key, range_end)`. `words` must not be empty.

    Raises:
        CommandError: A range end is combined with --prefix or --from-key.
    """
    key = to_bytes(words[0])
    if len(words) > 1:
        if prefix or from_key:
            raise bad_args(
                "too many arguments, only accept one argument when "
                "`--prefix` or `--from-key` is set"
            )
        return key, to_bytes(words[1])
    if prefix:
        return prefix_range(key)
    return from_key_range(key) if from_key else (key, b"")
