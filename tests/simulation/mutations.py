"""Measures the simulator: puts past faults back, one at a time, and runs random seeds on each.

python -m tests.simulation.mutations [--minutes 10] [--seed=N] [NAME...]
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
Edit = tuple[str, str, str]
"""A file below `src/kvorum`, a text in it, and its replacement."""

_READS_BY_CONTEXT = """
class ReadQueue:
    full = False

    def __init__(self, self_id):
        self._id, self._pending = self_id, {}

    def __len__(self):
        return len(self._pending)

    def add(self, request, index):
        self._added = request.entries[0].data
        self._pending.setdefault(self._added, (request, index, {self._id: 1}))

    def heartbeat_context(self):
        added, self._added = getattr(self, "_added", None), None
        return added or next(reversed(self._pending), None)

    def acknowledge(self, member, context):
        if context in self._pending:
            self._pending[context][2][member] = 1

    def take_confirmed(self, config):
        reads = list(self._pending.items())
        count = max((n + 1 for n, (_, r) in enumerate(reads) if config.committed(r[2])), default=0)
        return [self._pending.pop(context)[:2] for context, _ in reads[:count]]


class Unused:"""
_NODE = "server/replication/node.py"
_LEASES = "server/maintenance/lease_expiry.py"
_INDEX_WITH_CHANGES_ONLY: list[Edit] = [
    (
        "server/apply/loop.py",
        '        self._backend.put(META, CONSISTENT_INDEX, last.index.to_bytes(8, "big"))\n',
        "",
    ),
    (
        "server/apply/loop.py",
        "        if self._term:\n",
        "        if self._term:\n"
        '            backend.put(META, CONSISTENT_INDEX, self._applied.index.to_bytes(8, "big"))\n',
    ),
    ("server/api/raft.py", "source.consistent_index < index:", "False:"),
]
MUTATIONS: dict[str, list[Edit]] = {
    "read-index-retry": [
        ("raft/readonly.py", "\nclass ReadQueue:", _READS_BY_CONTEXT),
        (
            _NODE,
            "context = self.next_id()",
            "context = (read_round.contexts or [0])[0] or self.next_id()",
        ),
    ],
    "snapshot-older-than-log": _INDEX_WITH_CHANGES_ONLY,
    "failed-snapshots-pin-log": [
        (
            "server/replication/retention.py",
            "self._holds.discard(hold)",
            "hold.release_s = self._clock() + RELEASE_DELAY_S",
        ),
        ("server/replication/retention.py", "hold.room_bytes >= 0 and ", ""),
    ],
    "no-snapshot-without-changes": [
        *_INDEX_WITH_CHANGES_ONLY,
        (
            "server/replication/snapshot_trigger.py",
            "self._backend.put(META, CONSISTENT_INDEX, encode_u64(self._applied_index))",
            "pass",
        ),
        ("server/replication/snapshot_trigger.py", "if self._trims and", "if False and"),
    ],
    "header-term-stays-old": [(_NODE, " or raw.raft.term != self._term:", ":")],
    "leader-before-own-vote": [("raft/candidate.py", "elif raft.id in tracker.votes:", "else:")],
    "renewal-without-confirmation": [
        (_LEASES, "max(oldest_s, self._elected_s)", "self._elected_s")
    ],
    "revoke-is-forwarded": [
        ("server/replication/proposal_queue.py", "if self._leader_terms:", "if False:")
    ],
    "lagging-leader-renews": [(_LEASES, "if self._has_unapplied_change(lease_id)", "if False")],
    "unknown-lease-is-gone": [(_LEASES, "if self._caught_up_s < arrived_s", "if False")],
    "auth-skips-pending-writes": [
        (
            "server/apply/applier.py",
            "self._state.proposals.pending.change_methods(authorize)",
            "pass",
        )
    ],
    "saved-index-has-newer-leases": [
        (
            "mvcc/saved_index.py",
            "_as_before(keys, records, histories, leases)",
            "_as_before(keys, records, histories, {})",
        )
    ],
    "replaced-entries-return": [
        (
            "wal/reader.py",
            "del entries[max(place, 0) :]",
            "del entries[place if place >= 0 else len(entries) :]",
        )
    ],
    "snapshot-during-defrag": [
        ("storage/backend.py", "self._held = self._rewrite is rewrite", "self._held = True")
    ],
    "compaction-not-resumed": [
        ("server/apply/state.py", "self.schedule_compaction_step()  # the leader", "# the leader")
    ],
}


def mutate(package: Path, edits: list[Edit]) -> None:
    for name, old, new in edits:
        text = (package / name).read_text()
        assert text.count(old) == 1, f"{name} has changed: {old!r}"
        (package / name).write_text(text.replace(old, new))


def simulate(source: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the command on the `kvorum` package in `source`."""
    return subprocess.run(
        [sys.executable, "-m", "tests.simulation", *arguments],
        env=os.environ | {"PYTHONPATH": str(source)},
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )


def search(name: str, *arguments: str) -> tuple[bool, str]:
    """Return whether a seed fails with the mutation and passes without it, and a report."""
    with tempfile.TemporaryDirectory() as directory:
        package = Path(shutil.copytree(ROOT / "src/kvorum", Path(directory, "kvorum")))
        mutate(package, MUTATIONS[name])
        done = simulate(Path(directory), *arguments)
    report = "; ".join(line[:150] for line in done.stdout.splitlines()[1:3])
    failed = re.match(r"seed (\d+) failed", report)
    if failed is None:
        return False, report
    if simulate(ROOT / "src", f"--seed={failed[1]}", "--minutes=1e-9").returncode:
        return False, f"{report}; but it fails without the mutation too"
    return True, report


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", default="10")
    parser.add_argument("names", nargs="*", metavar="NAME")
    arguments, passed_on = parser.parse_known_args()
    if unknown := set(arguments.names) - set(MUTATIONS):
        parser.error(f"unknown: {', '.join(unknown)}; choose from {', '.join(MUTATIONS)}")
    missed = 0
    for name in arguments.names or MUTATIONS:
        is_found, report = search(name, f"--minutes={arguments.minutes}", *passed_on)
        missed += not is_found
        print(f"{name}: {'found' if is_found else 'MISSED'}: {report}", flush=True)
    return bool(missed)


if __name__ == "__main__":
    sys.exit(main())
