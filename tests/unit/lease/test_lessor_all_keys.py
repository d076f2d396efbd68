"""`Lessor.all_keys` against a plain walk, and the work that it saves."""

from functools import partial
from random import Random
from unittest.mock import Mock

import pytest

from kvorum.auth.permissions import KeyRanges
from kvorum.lease import Lessor
from kvorum.lease.lease import MANY_KEYS
from kvorum.proto.auth_pb2 import Permission
from tests.support.seeds import seeds


@pytest.fixture
def lessor(backend):
    lessor = Lessor(backend, lambda: 0.0, 1)
    lessor.grant(1, 60)
    return lessor


def all_but(forbidden):
    """Return a predicate, and the keys that it has tested."""
    tested = []

    def predicate(key):
        tested.append(key)
        return key != forbidden

    return predicate, tested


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
    predicate, tested = all_but(forbidden)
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
def test_smallest_and_largest_key_decide_without_a_walk(lessor, forbidden):
    predicate, tested = all_but(forbidden)
    for number in range(2000):
        lessor.attach(1, b"%04d" % number)
    assert lessor.all_keys(1, predicate, lambda *_: forbidden is None) == (forbidden is None)
    assert len(tested) <= 2


def test_repeated_denial_tests_one_key(lessor):
    predicate, tested = all_but(b"1000")
    for number in range(2000):
        lessor.attach(1, b"%04d" % number)
    assert not lessor.all_keys(1, predicate)
    tested.clear()
    assert not lessor.all_keys(1, predicate)
    assert tested == [b"1000"]


def counted_check(lessor, permitted):
    """Return the result of `all_keys`, and how many keys and ranges it tested."""
    covers, between = Mock(wraps=permitted.covers), Mock(wraps=permitted.covers_between)
    return lessor.all_keys(1, covers, between), covers.call_count + between.call_count


def test_large_lease_is_bisected_for_permissions_with_gaps(lessor):
    attached = {b"%c%04d" % (prefix, number) for prefix in b"ace" for number in range(MANY_KEYS)}
    for key in attached:
        lessor.attach(1, key)
    results = set()
    for seed in seeds(20):
        random = Random(seed)
        for key in (min(attached), max(attached), b"b", b"d"):
            lessor.detach(1, key)
            attached.discard(key)
        for key in random.sample([b"b", b"c0001", b"d"], random.randrange(3)):
            lessor.attach(1, key)
            attached.add(key)
        permitted = KeyRanges(Permission(key=b"%c" % n, range_end=b"%c:" % n) for n in b"abce")
        result, tests = counted_check(lessor, permitted)
        assert result == (b"d" not in attached)
        assert tests < 300
        results.add(result)
    assert results == {True, False}
    (lease,) = lessor.leases()
    assert list(lease.ordered) == sorted(attached)


def test_many_keys_attached_since_the_last_check_are_not_walked(lessor):
    predicate = Mock(return_value=True)
    for count in (100, 2 * MANY_KEYS):
        for number in range(count):
            lessor.attach(1, b"%d" % number)
        assert lessor.all_keys(1, predicate, lambda *_: True)
    assert predicate.call_count == 4
