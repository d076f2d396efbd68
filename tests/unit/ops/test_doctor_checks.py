"""Findings that no cluster of a test has: clocks, certificates, growth, old versions."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from random import Random

import pytest

from kvorum.ops.doctor.checks import run_checks
from kvorum.ops.doctor.event_loop import CPU, STALLS, judge_event_loop
from kvorum.ops.doctor.evidence import Evidence
from kvorum.ops.doctor.findings import Check, Severity, overall_verdict
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.status.http_probes import HttpProbe, parse_metrics, quantile_s
from kvorum.ops.verify.comparison import Comparison
from kvorum.ops.verify.verdict import SAME, Verdict
from kvorum.proto.rpc_pb2 import AlarmMember, ResponseHeader, StatusResponse
from kvorum.runtime.clock import unix_ms
from tests.support.seeds import seeds

GB = 1_000_000_000


def member(number: int, version: str = "3.5.21") -> MemberView:
    status = StatusResponse(
        header=ResponseHeader(member_id=number, revision=9),
        version=version,
        leader=1,
        dbSize=GB,
        dbSizeInUse=GB,
    )
    return MemberView(
        id=number,
        name=f"m{number}",
        peer_urls=(),
        client_urls=(),
        is_learner=False,
        endpoint=f"m{number}:2379",
        status=status,
    )


def evidence(*members: MemberView, **plain: HttpProbe) -> Evidence:
    return Evidence(
        view=ClusterView(id=1, members=members, leader_id=1, revision=9),
        probes={one.id: plain.get(one.name, HttpProbe()) for one in members},
        ping_s={},
        read_s=None,
        comparison=Comparison(verdict=SAME),
    )


def found(judged: Evidence, subject: str) -> list[tuple[Severity, str]]:
    return [(one.severity, one.text) for one in run_checks(judged) if one.check.subject == subject]


def test_doctor_has_a_problem_exactly_if_the_cluster_status_has() -> None:
    for seed in seeds(300):
        random = Random(seed)

        def rarely(value, otherwise, random=random):
            return value if random.random() < 0.07 else otherwise

        members = []
        for number in range(1, random.choice((2, 4, 6))):
            one = member(number)
            one.status.leader = rarely(random.choice((0, 2)), 1)
            changes = {"status": rarely(None, one.status), "read_error": rarely("timeout", "")}
            members.append(replace(one, is_learner=rarely(number > 1, False), **changes))
        judged = evidence(*members)
        view = replace(
            judged.view,
            leader_id=rarely(0, 1),
            alarms=rarely((AlarmMember(memberID=1, alarm=random.randint(1, 3)),), ()),
            alarms_error=rarely("timeout", ""),
            divergences=rarely(("diverged",), ()),
            foreign_endpoints=rarely(("foreign",), ()),
        )
        verdict = overall_verdict(run_checks(replace(judged, view=view)))
        assert (verdict == "unhealthy") == bool(view.find_problems())


def test_failed_data_comparison_is_neither_healthy_nor_unhealthy() -> None:
    judged = replace(evidence(member(1)), comparison=Comparison(verdict=Verdict.unknown("denied")))
    assert found(judged, "data") == [(Severity.UNKNOWN, "not compared between members: denied")]
    assert overall_verdict(run_checks(judged)) == "unverified"
    assert overall_verdict(run_checks(replace(judged, comparison=None))) == "healthy"


@pytest.mark.parametrize("has_status", [False, True])
def test_member_that_rejects_the_token_is_not_to_be_replaced(has_status: bool) -> None:
    text = "etcdserver: invalid auth token"
    changes = {"read_error": text} if has_status else {"status": None, "error": text}
    findings = run_checks(evidence(member(1), member(2), replace(member(3), **changes)))
    (finding,) = (one for one in findings if text in one.text)
    assert finding.remediation == "Check that all members have the same --auth-token and keys."


def test_unreadable_alarms_are_not_reported_as_none() -> None:
    healthy = evidence(member(1))
    stalled = replace(healthy, view=replace(healthy.view, alarms_error="timed out"))
    assert found(healthy, "alarms") == [(Severity.OK, "none")]
    assert found(stalled, "alarms") == [(Severity.PROBLEM, "the alarms cannot be read: timed out")]
    assert stalled.view.find_problems() == ["the alarms cannot be read: timed out"]


def test_clock_skew_is_reported() -> None:
    both = member(1), member(2)
    well = evidence(*both, m1=HttpProbe(clock_ahead_s=0.4), m2=HttpProbe(clock_ahead_s=-0.6))
    assert found(well, "clock") == [(Severity.OK, "the members' clocks agree")]
    wrong = evidence(*both, m1=HttpProbe(clock_ahead_s=0.4), m2=HttpProbe(clock_ahead_s=60.0))
    ((severity, text),) = found(wrong, "clock")
    assert (severity, "m2 +60 s" in text) == (Severity.WARNING, True)
    ours = evidence(*both, m1=HttpProbe(clock_ahead_s=60.4), m2=HttpProbe(clock_ahead_s=60.0))
    ((severity, text),) = found(ours, "clock")
    assert (severity, "this machine's clock" in text) == (Severity.NOTE, True)


@pytest.mark.parametrize(
    ("days", "severity"),
    [(-1, Severity.PROBLEM), (3, Severity.PROBLEM), (20, Severity.WARNING), (90, Severity.OK)],
)
def test_expiring_certificates_are_reported(days: int, severity: Severity) -> None:
    until = datetime.now(UTC) + timedelta(days=days, hours=1)
    ((reported, _),) = found(
        evidence(member(1), m1=HttpProbe(certificate_until=until)), "certificates"
    )
    assert reported == severity


def test_nearly_full_database_is_reported_unless_compacted() -> None:
    started_s = unix_ms() / 1000 - 3600
    values = {
        "process_start_time_seconds": started_s,
        "etcd_server_quota_backend_bytes": 2.0 * GB,
        "etcd_mvcc_total_put_size_in_bytes": GB / 10,
    }
    growing = evidence(member(1), m1=HttpProbe(values=values))
    assert (
        Severity.WARNING,
        "m1: at the current write rate, the quota lasts at least 10 hours",
    ) in found(growing, "space")
    stalled = evidence(replace(member(1), read_error="timeout"), m1=HttpProbe(values=values))
    assert not any("write rate" in text for _, text in found(stalled, "space"))
    values = {**values, "etcd_debugging_mvcc_db_compaction_keys_total": 7.0}
    compacted = evidence(member(1), m1=HttpProbe(values=values))
    assert all(severity is Severity.OK for severity, _ in found(compacted, "space"))


def test_unsafe_or_mismatched_versions_are_reported() -> None:
    stock = HttpProbe(metrics="etcd_server_version 1")
    ((severity, text), _) = found(evidence(member(1, "3.5.1"), m1=stock), "versions")
    assert (severity, "can lose data" in text) == (Severity.WARNING, True)
    ours = replace(stock, metrics="kvorum_long_reads_pending 0")
    assert len(found(evidence(member(1, "3.5.1"), m1=ours), "versions")) == 1
    far = evidence(member(1, "3.4.30"), member(2, "3.6.1"))
    ((severity, text),) = found(far, "versions")
    assert (severity, "more than one minor version apart" in text) == (Severity.PROBLEM, True)
    near = evidence(member(1, "3.5.30"), member(2, "3.6.1"))
    ((severity, text),) = found(near, "versions")
    assert (severity, "an upgrade is not finished" in text) == (Severity.WARNING, True)


def test_quorum_remediation_suggests_adding_only_if_all_members_are_healthy() -> None:
    def remediation(*members: MemberView) -> str:
        findings = run_checks(evidence(*members))
        return next(each.remediation for each in findings if each.check is Check.QUORUM)

    assert remediation(member(1), member(2)).startswith("Add a member")
    down = replace(member(3), status=None, peer_urls=("http://m3:2380",))
    assert remediation(member(1), member(2), down).startswith("Start, replace or remove")


def test_histograms_are_parsed() -> None:
    values = parse_metrics(
        '# HELP t x\nt_bucket{le="0.001"} 98\nt_bucket{le="0.002"} 99\n'
        't_bucket{le="+Inf"} 100\nt_sum 1\nt_count 100\n'
    )
    assert quantile_s(values, "t", 0.99) == 0.002
    assert quantile_s(values, "t", 0.5) == 0.001
    assert quantile_s(values, "other", 0.5) is None


@pytest.mark.parametrize("outliers", [{}, {3: "a key differs"}])
def test_advice_to_replace_a_diverged_member_warns_of_an_unpatched_majority(outliers) -> None:
    judged = evidence(member(1), member(2), member(3))
    judged = replace(
        judged,
        view=replace(judged.view, alarms=(AlarmMember(memberID=3, alarm="CORRUPT"),)),
        comparison=Comparison(verdict=Verdict.diverged("a key differs"), outliers=outliers),
    )
    warned = {each.check for each in run_checks(judged) if "Unpatched members" in each.remediation}
    assert warned == {Check.ALARMS, Check.HASH}


def test_command_lines_show_different_tokens_if_none_could_be_tried() -> None:
    def judge(*flags: str, accepts_token=()) -> list[Severity]:
        m1, m2 = (HttpProbe(command_line=("etcd", *flag.split())) for flag in flags)
        judged = evidence(member(1), member(2), m1=m1, m2=m2)
        findings = run_checks(replace(judged, accepts_token=dict(accepts_token)))
        return [one.severity for one in findings if "--auth-token" in one.remediation]

    jwt = "--name=m --auth-token=jwt,priv-key=a"
    assert judge(jwt, "--name=m") == [Severity.WARNING]
    assert judge(jwt, "--name=m", accepts_token={"m1": True, "m2": True}) == []
    assert judge(jwt, "--name=m --auth-token=jwt,priv-key=b") == []
    assert judge(jwt, "--config-file=etcd.yaml") == judge(jwt, "") == []
    assert judge("--name=m --auth-token=simple", "--name=m") == []


@pytest.mark.parametrize(
    ("cpu_s", "stalled_s", "value"),
    [(1.3, 0.3, None), (1.9, 0, "95% of a core"), (0.1, 1.58, "stalled 79%"), (-50, -9, None)],
)
def test_saturated_or_stalled_event_loop_is_a_warning(cpu_s, stalled_s, value) -> None:
    stalls = f'{STALLS}{{by="unseen"}}'
    before, after = {CPU: 50, stalls: 9}, {CPU: 50 + cpu_s, stalls: 9 + stalled_s}
    finding = judge_event_loop("m1", (0, before), (2, after))
    assert (finding and finding.value) == value
    judged = replace(evidence(member(1)), event_loops=[finding] if finding else [])
    assert [one for one, _ in found(judged, "load")] == [Severity.WARNING] * bool(value)
