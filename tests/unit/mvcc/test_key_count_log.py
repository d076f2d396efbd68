from random import Random

import pytest

from kvorum.mvcc.key_count_log import CHUNK_CHANGES, KeyCountLog

RANGES = [(b"", b""), (b"k1", b""), (b"k1", b"k5"), (b"k5", b"k1"), (b"k3", b"k3\0"), (b"z", b"")]


def history(count: int, seed: int) -> list[tuple[int, bytes, bool]]:
    """Births and deaths in turns of some keys, several of them in one revision now and then."""
    random, alive, revision, changes = Random(seed), set[bytes](), 1, []
    for _ in range(count):
        key = b"k%d" % random.randrange(8)
        revision += random.choice((0, 1, 1, 2))
        changes.append((revision, key, key not in alive))
        alive ^= {key}
    return changes


def net_after(log: KeyCountLog, revision: int, start: bytes, end: bytes) -> int:
    return sum(net for net, _ in log.nets_after(revision, start, end))


def naive(changes: list[tuple[int, bytes, bool]], revision: int, start: bytes, end: bytes) -> int:
    return sum(
        1 if birth else -1
        for at, key, birth in changes
        if at > revision and start <= key and (not end or key < end)
    )


@pytest.mark.parametrize("count", [0, 1, 50, CHUNK_CHANGES, 3 * CHUNK_CHANGES + 17])
def test_net_count_is_creations_minus_deletions(count: int) -> None:
    changes, log = history(count, seed=count), KeyCountLog()
    for change in changes:
        log.add(*change)
    last = changes[-1][0] if changes else 1
    for revision in {0, 1, last // 3, last // 2, last - 1, last, last + 5}:
        for start, end in RANGES:
            found = net_after(log, revision, start, end)
            assert found == naive(changes, revision, start, end), (revision, start, end)


def test_forget_keeps_counts_of_later_revisions() -> None:
    changes, log = history(5 * CHUNK_CHANGES, seed=1), KeyCountLog()
    for change in changes:
        log.add(*change)
    compacted = changes[3 * CHUNK_CHANGES][0]
    log.forget(compacted)
    assert len(log) <= 3 * CHUNK_CHANGES
    for revision in (compacted, compacted + 1, changes[-1][0]):
        for start, end in RANGES:
            assert net_after(log, revision, start, end) == naive(changes, revision, start, end)


def test_log_works_after_forgetting_everything() -> None:
    log = KeyCountLog()
    log.add(5, b"a", True)
    log.forget(9)
    log.add(10, b"b", True)
    assert net_after(log, 9, b"", b"") == 1
