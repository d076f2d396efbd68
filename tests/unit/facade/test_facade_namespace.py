"""Inside a namespace, a client behaves as if it had the cluster to itself.

The imported tests run again here. Their fixtures check the keys just outside the namespace.
"""

# ruff: noqa: F401

import multiprocessing
import pickle

import pytest

from kvorum import Etcd, LockLostError
from kvorum.errors import EmptyKeyError
from tests.unit.facade.test_cache import (
    test_another_thread_never_sees_half_a_transaction,
    test_callback_may_read_the_cache_and_the_store,
    test_coroutine_callback_is_awaited,
)
from tests.unit.facade.test_etcd_model import test_calls_and_events_match_a_dict
from tests.unit.facade.test_facade_resources import (
    test_election_passes_leadership_and_reports_loss,
    test_lease_holds_its_keys_until_the_block_ends,
    test_lock_times_out,
    test_lost_lock_fences_every_write_and_raises,
    test_waiter_whose_key_is_gone_does_not_get_the_lock,
    test_watch_raises_compacted,
)
from tests.unit.facade.test_feeds import (
    test_event_has_the_previous_value_on_request,
    test_initial_watch_reports_what_a_compaction_hid,
    test_leader_is_followed_through_handovers_and_a_compaction,
    test_prefix_is_read_in_every_form,
)
from tests.unit.facade.test_lock_election_run import (
    test_run_campaigns_again_until_lead_returns_with_its_hold,
)
from tests.unit.facade.test_registration import test_changed_value_returns_after_a_loss
from tests.unit.facade.test_transactions import (
    test_comparisons_of_leases_and_prefixes,
    test_result_has_every_key_that_was_read,
    test_result_is_true_exactly_if_it_succeeded,
)


@pytest.fixture
def namespace() -> str:
    return "app/"


@pytest.fixture
def member(etcd: Etcd, endpoint: str) -> str:
    return endpoint


def test_empty_prefix_selects_exactly_the_namespace(any_etcd: Etcd) -> None:
    etcd, t = any_etcd, any_etcd.transactions
    expected = dict.fromkeys(["\0", *"abcdefgh", "app/x", "\udcff"], "1")
    with etcd.cache("") as cache, etcd.watch_prefix("", initial=True) as events:
        etcd.transaction(success=[t.put(key, "1") for key in expected])
        assert [next(events).key for _ in expected] == list(expected)
        cache.sync()
        assert cache.snapshot() == etcd.get_prefix("", after="") == expected
    result = etcd.transaction([t.value("", prefix=True) == "1"], [t.get_prefix("")])
    assert [entry.key for entry in result.ranges[0]] == etcd.get_keys("") == sorted(expected)
    assert etcd.count("") == etcd.delete_prefix("") == len(expected)
    for call in (lambda: etcd.put("", "1"), lambda: etcd.delete(""), lambda: etcd.get("")):
        with pytest.raises(EmptyKeyError):
            call()


def test_guard_keeps_its_namespace_and_low_level_client_has_none(etcd: Etcd, endpoint: str) -> None:
    with Etcd(endpoint, namespace=b"app/inner/") as inner, etcd.lock("") as hold:
        inner.put("k", "1", guard=hold)
        assert etcd.call(lambda client: client.kv.get(b"app/inner/k")).kvs[0].value == b"1"
        hold.release()
        with pytest.raises(LockLostError):
            inner.put("k", "2", guard=hold)


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_copies_and_children_keep_the_namespace(etcd: Etcd) -> None:
    with pickle.loads(pickle.dumps(etcd)) as copy:
        copy.put("pickled", "1")
    child = multiprocessing.get_context("fork").Process(target=etcd.put, args=("forked", "1"))
    child.start()
    child.join()
    assert etcd.get_keys("") == ["forked", "pickled"]
