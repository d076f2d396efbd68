"""`Lessor.all_keys` against a plain walk, and the work that it saves."""

from functools import partial
from random import Random

import pytest

from kvorum.auth.permissions import KeyRanges
from kvorum.lease import Lessor
from kvorum.proto.auth_pb2 import Permission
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
    lessor.grant(2, 60)
    for seed in seeds(3):
        random = Random(seed)
        for _ in range(3000):
            key = bytes([random.randrange(64)])
            if random.random() < (0.5 if key < b"\x28" else 0.1):
                lessor.attach(1, key)
                lessor.attach(2, key)
                attached.add(key)
            else:
                lessor.detach(1, key)
                lessor.detach(2, key)
                attached.discard(key)
            predicate = random.choice(predicates[: random.choice((2, 24))])
            result = lessor.all_keys(1, predicate)
            # A new predicate each time, so that the bounds decide.
            assert result == lessor.all_keys(2, partial(predicate), lambda *_: True)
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


def test_all_keys_with_bounds_equals_a_walk_for_any_permissions(lessor):
    keys = [bytes([number]) for number in range(10, 50)]
    for key in keys:
        lessor.attach(1, key)
    results = set()
    for seed in seeds(3):
        random = Random(seed)
        for _ in range(500):
            permitted = KeyRanges(
                Permission(
                    key=bytes([random.randrange(30)]), range_end=bytes([random.randrange(70)])
                )
                for _ in range(random.randrange(4))
            )
            result = lessor.all_keys(1, permitted.covers, permitted.covers_between)
            assert result == all(map(permitted.covers, keys))
            results.add(result)
    assert results == {True, False}


@pytest.mark.parametrize("forbidden", [None, b"0000", b"1999"])
def test_the_smallest_and_largest_key_decide_without_a_walk(lessor, forbidden):
    tested = []

    def predicate(key):
        tested.append(key)
        return key != forbidden

    for number in range(2000):
        lessor.attach(1, b"%04d" % number)
    assert lessor.all_keys(1, predicate, lambda *_: forbidden is None) == (forbidden is None)
    assert len(tested) <= 2


def test_a_repeated_denial_tests_one_key(lessor):
    tested = []

    def predicate(key):
        tested.append(key)
        return key != b"1000"

    for number in range(2000):
        lessor.attach(1, b"%04d" % number)
    assert not lessor.all_keys(1, predicate)
    tested.clear()
    assert not lessor.all_keys(1, predicate)
    assert tested == [b"1000"]
