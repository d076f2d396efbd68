"""Whether the one thread that serves a Kvorum member's requests is saturated or stalls."""

import asyncio
from collections.abc import Callable
from time import monotonic
from typing import Final

from kvorum.ops.doctor.findings import Check, Finding, Severity
from kvorum.ops.status.http_probes import parse_metrics

CPU: Final = "process_cpu_seconds_total"
STALLS: Final = "kvorum_event_loop_stall_seconds_sum"
CPU_SHARE_MAX: Final = 0.9
"""Of one core. It includes the other threads, so half of the capacity takes more than 0.5."""
STALLED_SHARE_MAX: Final = 0.5
WINDOWS_S: Final = (0.5, 2.0)
"""A short look, and if that finds something, a longer one: one large request is no overload."""

Sample = tuple[float, dict[str, float]]
"""A time, and the metrics then."""


async def check_event_loop(label: str, fetch_metrics: Callable[[], bytes]) -> Finding | None:
    """Watch a member for up to 2.5 s. `fetch_metrics` blocks, and returns nothing if it fails."""

    def sample() -> Sample:
        metrics = fetch_metrics().decode(errors="replace")
        return monotonic(), parse_metrics(metrics)

    after = await asyncio.to_thread(sample)
    finding = None
    for window_s in WINDOWS_S:
        await asyncio.sleep(window_s)
        before, after = after, await asyncio.to_thread(sample)
        if (finding := judge_event_loop(label, before, after)) is None:
            break
    return finding


def judge_event_loop(label: str, before: Sample, after: Sample) -> Finding | None:
    """Return a warning if it was saturated or stalled in between; None if not, or unknown."""
    if CPU not in before[1] or CPU not in after[1]:
        return None

    def share(metric: str) -> float:
        old, new = (
            sum(value for name, value in values.items() if name.startswith(metric))
            for _, values in (before, after)
        )
        return (new - old) / (after[0] - before[0])

    if (cpu := share(CPU)) >= CPU_SHARE_MAX:
        value = f"{cpu:.0%} of a core"
        text = f"{label} is saturated: it uses {value}, and serves all requests on one"
        fix = "`kvorum keys busy` shows the clients. Have them list less, or watch instead."
    elif (stalled := share(STALLS)) >= STALLED_SHARE_MAX:
        value = f"stalled {min(stalled, 1):.0%}"
        text = f"the event loop of {label} is {value} of the time"
        fix = (
            "Its server log names the cause in 'the event loop was blocked'. If that is 'unseen', "
            "give it a core of its own, without a CPU limit."
        )
    else:
        return None
    return Finding(Severity.WARNING, Check.EVENT_LOOP, label, value, text, fix)
