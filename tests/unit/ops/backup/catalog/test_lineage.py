from dataclasses import replace
from random import Random

import pytest

from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog.choice import choose_lineage
from kvorum.ops.backup.catalog.layout import Backup
from kvorum.ops.backup.catalog.lineage import group_lineages, superseded_by
from kvorum.ops.recovery.point_in_time import RestoreTarget
from tests.support.seeds import seeds
from tests.unit.ops.test_recovery_point_in_time import backup, chosen, successor


def once(name: str, revision: int, time_ms: int, lineage: str, cluster: str = "a") -> Backup:
    return backup(name, revision, time_ms, revision, time_ms, lineage=lineage, cluster=cluster)


def cut_off(*fields: object) -> Backup:
    return replace(once(*fields), without_quorum=True)


def test_restore_after_random_restores_and_partitions_takes_or_lists_the_current_history() -> None:
    """Clocks are random, and members that are cut off hold any state that was backed up before."""
    for seed in seeds(200):
        random, store = Random(seed), list[Backup]()
        cluster, lineage, revision = "a", "first", 100
        has_old_member_returned = False
        for number in range(12):
            name, time_ms = str(number), random.randrange(10**6)
            if store and random.random() < 0.4:
                old = random.choice(store)
                behind = random.choice((0, 1, 20))
                own = f"stale{number}" if behind else old.lineage
                new = cut_off(name, old.revision - behind, time_ms, own, old.cluster_id)
                has_old_member_returned |= len({one.lineage for one in store}) > 1
            else:
                replaced = []
                if store and random.random() < 0.3:
                    cluster, lineage = random.choice("ab"), f"restored{number}"
                    revision = random.randrange(50, revision + 1)
                    replaced, has_old_member_returned = [one.lineage for one in store], False
                revision += random.randrange(20)
                new = once(name, revision, time_ms, lineage, cluster)
                new = successor(new, *replaced) if replaced else new
            store.append(replace(new, supersedes=superseded_by(new, group_lineages(store))))
            choice = choose_lineage(store)
            assert has_old_member_returned or not choice.refusal
            listed = choice.options or [choice.lineage]
            assert (lineage, revision) in [(one.id, one.newest) for one in listed]


def test_backup_without_quorum_ahead_of_all_others_is_the_default_until_superseded() -> None:
    store = [once("good", 100, 1000, "one"), cut_off("last", 120, 2000, "two")]
    assert chosen(RestoreTarget(), *store) == "last"
    restored = replace(once("restored", 101, 3000, "three"), supersedes={"two": 120})
    assert chosen(RestoreTarget(), *store, successor(restored, "one", "two")) == "restored"


def test_backup_without_quorum_dates_no_state_unless_it_is_named() -> None:
    store = [once("good", 100, 1000, "one"), cut_off("stale", 100, 3000, "one")]
    for time_ms in (2000, 3000):
        with pytest.raises(ConfigError, match="does not record the state"):
            chosen(RestoreTarget(time_ms=time_ms), *store)
    assert chosen(RestoreTarget(time_ms=3000, backup="stale"), *store) == "stale"


def test_lineage_that_grows_beside_a_backup_of_it_is_the_default_whatever_its_clock() -> None:
    service = backup("service", 100, 1000, 300, 2000)
    alone = replace(once("alone", 250, 9000, "two"), supersedes={"one": 250})
    assert chosen(RestoreTarget(), service, alone) == "service"
    with pytest.raises(ConfigError, match="share this store"):  # it had gone back
        chosen(RestoreTarget(), service, replace(alone, revision=150))
