"""Watches: of the history, in large numbers, and with filters."""

from bench.survey.calls import prefix
from bench.survey.cell import cell, table
from bench.survey.data import EVENTS, HISTORY, KEYS, digest_events, filled, key, shared, text

ONE_KEY = {"key": key(KEYS - 5), "start_revision": 1}
TEAMS = [HISTORY | prefix(b"/app/team%02d/" % n) for n in range(50)]


@table(
    {
        "watch/catch-up": ("a history of 60,000 events", EVENTS, [HISTORY]),
        "watch/catch-up-prev-kv": (
            "that history with prev_kv",
            EVENTS,
            [HISTORY | {"prev_kv": True}],
        ),
        "watch/catch-up-one-key": ("the 2 events of one key in that history", 2, [ONE_KEY]),
        "watch/catch-up-50-prefixes": ("that history, split among 50 watches", EVENTS, TEAMS),
    }
)
def catch_up(count, watches, side):
    with side.cpu(member := filled(side)), member.watch(*watches) as take:
        events = take(count)
    return digest_events(events)


@cell("watch/create-cancel", "create and cancel 5,000 watches of distinct prefixes")
def create_and_cancel(side):
    member = shared(side)
    with member.stream("Watch") as (send, responses), side.cpu(member):
        for n in range(5000):
            send(create_request=prefix(b"/idle/%d/" % n))
        for watch_id in [next(responses).watch_id for _ in range(5000)]:
            send(cancel_request={"watch_id": watch_id})
        return sum(next(responses).canceled for _ in range(5000))


@cell("watch/many-filtered", "200 puts and a delete under 500 watches with NOPUT and prev_kv")
def filtered(side):
    member, watch = shared(side), prefix(b"/filter/") | {"filters": ["NOPUT"], "prev_kv": True}
    with member.watch(*[watch] * 500) as take, side.cpu(member):
        for n in range(200):
            member.Put(key=b"/filter/k", value=text(n, 100))
        member.DeleteRange(key=b"/filter/k")
        return digest_events(take(500))
