"""How long the console keeps a mismatch of the members' data."""

from dataclasses import replace

from kvorum.console.mismatches import Mismatches
from kvorum.ops.doctor.findings import Check, Finding, Severity
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.verify.comparison import Comparison
from kvorum.ops.verify.verdict import SAME, Verdict
from kvorum.proto.rpc_pb2 import StatusResponse


def member(number: int, *, is_up: bool = True) -> MemberView:
    status = StatusResponse(leader=1) if is_up else None
    return MemberView(number, f"m{number}", (), (), is_learner=False, status=status)


def test_mismatch_stays_until_its_member_passes_or_is_gone() -> None:
    view = ClusterView(7, (member(1), member(2), member(3)), leader_id=1, revision=1)
    kept, differs = Mismatches(), Verdict.diverged("a key")
    finding = Finding(Severity.PROBLEM, Check.HASH, "m3", "mismatch", "m3 differs")
    kept.record(view, Comparison(verdict=differs, outliers={3: "a key"}), [finding])
    kept.record(view, Comparison(verdict=Verdict.unknown("a timeout")), [])
    without = replace(view, members=(member(1), member(2), member(3, is_up=False)))
    kept.record(without, Comparison(verdict=SAME), [])
    kept.record(replace(view, id=8), Comparison(verdict=SAME), [])
    assert [one.target for one in kept.findings(view)] == ["m3"]
    assert not kept.findings(replace(view, id=8))
    assert not kept.findings(replace(view, members=(member(1), member(2), member(4))))
    kept.record(view, Comparison(verdict=SAME), [])
    assert not kept.findings(view)
