"""`kvorum doctor`: one report on a cluster, each finding with its cure."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path

from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.runner import (
    Operation,
    Outcome,
    connection_flags,
    run_operation,
    say,
    show_result,
)
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import BOOL, DURATION, PATH
from kvorum.client import TlsOptions
from kvorum.errors import ConfigError
from kvorum.ops.doctor.bundle import write_bundle
from kvorum.ops.doctor.checks import Finding, Weight, certificate_finding, judge, worst_first
from kvorum.ops.doctor.directory import examine
from kvorum.ops.doctor.evidence import Evidence, gather
from kvorum.tls.pem import read_chain

NS = 1_000_000_000


@command(
    "doctor",
    "",
    "Find out what is wrong with a cluster, and what helps",
    """\
Looks at members, quorum, alarms, versions, space, disks, network, hot keys, slow clients, clocks
and certificates, and compares the data of the members. Nothing is changed.
The exit code is 1 when there is a problem.

  kvorum doctor --endpoints=10.0.0.1:2379
  kvorum doctor --data-dir=/var/lib/etcd  # of a stopped member
  kvorum doctor --output=json
  kvorum doctor --bundle=report.tar.gz    # for a bug report
""",
    words_count=0,
)
@flag("bundle", PATH, "", "write what was found to this file (.tar.gz); no key or value is in it")
@flag(
    "compare-data", BOOL, True, "have each voting member read all its data for that  [default: on]"
)
@flag("compare-timeout", DURATION, 60 * NS, "how long that may take  [default: 1m]")
@flag("busy-time", DURATION, NS // 2, "look for hot keys so long; 0: do not  [default: 500ms]")
@flag("data-dir", PATH, "", "look at the files of a stopped member instead of a cluster")
@flag("wal-dir", PATH, "", "with --data-dir: where the log is, if it is not inside")
@flag("all", BOOL, False, "show also what is well")
@connection_flags
def doctor(call: Call) -> None:
    data_dir, wal_dir = call.text("data-dir"), call.text("wal-dir")
    if call.number("busy-time") < 0:
        raise CommandError(Outcome.WRONG_USE, "--busy-time must not be below 0")
    if data_dir:
        with offline():
            found = examine(Path(data_dir), Path(wal_dir) if wal_dir else None)
            _report(call, worst_first(found), None)
    elif wal_dir:
        raise CommandError(Outcome.WRONG_USE, "--wal-dir needs --data-dir")
    else:
        run_operation(call, _doctor)


async def _doctor(operation: Operation) -> None:
    call = operation.call
    evidence = await gather(
        operation.client,
        _tls(call),
        hashes=call.on("compare-data"),
        hash_s_max=call.number("compare-timeout") / NS,
        busy_s=call.number("busy-time") / NS,
    )
    findings = [*judge(evidence), *map(_own_certificate, filter(None, _own_files(call)))]
    _report(call, findings, evidence)


def _report(call: Call, findings: list[Finding], evidence: Evidence | None) -> None:
    if call.text("bundle"):
        path = Path(call.text("bundle"))
        try:
            write_bundle(path, evidence, findings)
        except OSError as error:
            raise ConfigError(f"{path} cannot be written: {error.strerror}") from None
        say(f"written: {path}")
    counts = {weight.value: 0 for weight in Weight}
    for one in findings:
        counts[one.weight] += 1
    shown = [one for one in findings if call.on("all") or one.weight is not Weight.WELL]
    last = ", ".join(counted(count, weight) for weight, count in counts.items() if count)
    show_result(
        call,
        {"counts": counts, "findings": [asdict(one) for one in findings]},
        "\n".join([*map(_text_of, shown), last]),
    )
    if counts[Weight.PROBLEM]:
        raise CommandError(Outcome.FAILED, None)


def _text_of(one: Finding) -> str:
    text = f"{one.weight.upper():8} {one.subject}: {one.text}"
    return f"{text}\n{'':8} {one.cure}" if one.cure else text


def _tls(call: Call) -> TlsOptions | None:
    files = [call.text(name) or None for name in ("cacert", "cert", "key")]
    if not any(files):
        return None
    return TlsOptions(ca_file=files[0], cert_file=files[1], key_file=files[2])


def _own_files(call: Call) -> list[str]:
    return [call.text("cacert"), call.text("cert")]


def _own_certificate(path: str) -> Finding:
    """Ours, or the CA's: the first in the file to end."""
    until = min(cert.valid_until for cert in read_chain(path, any_label=True))
    return certificate_finding(path, until)


def counted(count: int, weight: str) -> str:
    """`1 warning`, `2 warnings`, `14 well`."""
    return f"{count} {weight}" + ("s" if count > 1 and weight != Weight.WELL else "")
