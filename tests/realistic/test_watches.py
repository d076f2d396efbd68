import pytest

from tests.support.cluster import Cluster
from tests.support.realistic.load import PREFIX, PREFIX_END, Load
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended


def wait_current(load: Load, events: list[tuple[bytes, int]]) -> None:
    """Wait until a watch has passed the revision that is current now."""
    revision = max(load.cluster.status(index).header.revision for index in load.cluster.running())
    wait_until(lambda: events and events[-1][1] > revision, "the watch does not catch up")


def test_watch_moves_on_from_each_dead_member(cluster: Cluster, load: Load) -> None:
    """No connection is closed, so the client has to notice the silence."""
    load.write(0, 1, 2, per_s=20)
    events = load.watch(0, 1, 2)
    for index in range(3):
        wait_current(load, events)
        cluster.kill(index)
        load.wait_writes()
        wait_current(load, events)
        cluster.restart(index)
    load.check()


def test_watches_from_many_revisions_catch_up_during_writes(cluster: Cluster, load: Load) -> None:
    load.writers[0].wait_progress(500)
    revisions = sorted(load.writers[0].acknowledged.copy().values())[::10]
    newest = cluster.status(0).header.revision

    async def read_revisions(index: int, start: int) -> list[int]:
        seen: list[int] = []
        async with clients[index].watch(PREFIX, PREFIX_END, start_revision=start) as watcher:
            while not seen or seen[-1] <= newest:
                seen += (event.kv.mod_revision for event in (await anext(watcher)).events)
        return seen

    clients = [load.client(index) for index in range(3)]
    watches = {start: load.spawn(read_revisions(start % 3, start)) for start in revisions}
    for start, watch in watches.items():
        seen = watch.result()
        assert seen == list(range(start, seen[-1] + 1))
    load.check()
    assert not any(writer.errors for writer in load.writers)
