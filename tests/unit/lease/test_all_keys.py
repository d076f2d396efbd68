"""`Lessor.all_keys` against a plain walk, and the work that it saves."""

from random import Random

import pytest

from kvorum.lease import Lessor
from kvorum.storage import Backend
from tests.seeds import seeds


@pytest.fixture
def lessor(tmp_path):
    with Backend.open(tmp_path / "db", fsync=False) as backend:
        lessor = Lessor(backend, lambda: 0.0, 1)
        lessor.grant(1, 60)
        yield lessor


def test_all_keys_equals_a_walk_while_keys_come_and_go(lessor):
    predicates = [bytes([limit]).__gt__ for limit in range(40, 64)]
    attached, results = set(), set()
    for seed in seeds(3):
        random = Random(seed)
        for _ in range(3000):
            key = bytes([random.randrange(64)])
            if random.random() < (0.5 if key < b"\x28" else 0.1):
                lessor.attach(1, key)
                attached.add(key)
            else:
                lessor.detach(1, key)
                attached.discard(key)
            predicate = random.choice(predicates[: random.choice((2, 24))])
            result = lessor.all_keys(1, predicate)
            assert result == all(map(predicate, attached))
            results.add(result)
    assert results == {True, False}


@pytest.mark.parametrize("forbidden", [b"", b"500"])
def test_filling_a_lease_tests_each_key_about_once(lessor, forbidden):
    tested = []

    def predicate(key):
        tested.append(key)
        return key != forbidden

    for number in range(2000):
        lessor.attach(1, b"%d" % number)
        lessor.all_keys(1, predicate)
    assert len(tested) < 2 * 2000
