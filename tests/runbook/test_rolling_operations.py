"""What all rolling operations share: a loss stays reported, and `migrate` respects the quota."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from urllib.request import urlopen

import grpc
import pytest

from kvorum.client import Client
from kvorum.ops.maintenance import rolling
from kvorum.ops.maintenance.journal import Journal, open_journal
from kvorum.ops.node.command_line import is_kvorum
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.status.cluster_status import ClusterView, fetch_cluster_status
from kvorum.ops.status.invocation import Invocation
from kvorum.ops.upgrade import turn
from kvorum.ops.verify.baseline import ClusterBaseline, take_baseline
from kvorum.ops.verify.comparison import compare_members
from kvorum.proto.rpc_pb2 import (
    NOSPACE,
    AlarmRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
)
from tests.runbook.test_corruption import damage
from tests.support.background import background_runs, start_with_printed_flags
from tests.support.calls import Calls
from tests.support.cluster import start_cluster, start_member
from tests.support.ops_cli import DONE, FAILED, NOT_CHECKED, REFUSED, STATE, answer_of, kvorum
from tests.support.programs import start_program
from tests.support.robustness.bad_states import subject_of
from tests.support.servers import free_port, server_command
from tests.support.stock import require_stock
from tests.support.waiting import wait_until


def test_loss_is_reported_by_every_command_until_it_is_acknowledged(tmp_path):
    with subject_of(["stock3.6"]) as subject, background_runs(tmp_path) as begin:
        cluster = subject.cluster
        at = f"--endpoints={cluster.endpoints[0]}"
        run = begin("member", "add", "m2", "--peer-url=http://127.0.0.1:1", at)
        assert run.wait_for_output("waiting for it to start"), run.text
        run.kill()
        cluster.kill(0)
        data_dir, saved, other = cluster.members[0].data_dir, tmp_path / "saved", tmp_path / "other"
        shutil.move(data_dir, saved)
        cluster.restart(0)

        def swap_directories():
            cluster.kill(0)
            for source, target in ((data_dir, other), (saved, data_dir), (other, saved)):
                shutil.move(source, target)
            cluster.restart(0)

        first, loss = kvorum("member", "scale", "1", at), "the revision went back from 11 to 1"
        assert (first.returncode, loss in first.stderr) == (REFUSED, True)
        swap_directories()
        assert "data was lost" not in kvorum("doctor", at).stdout
        swap_directories()
        subject.outgrow(0)  # no evidence is left but the journal
        for line in ("member scale 1", "defrag", "defrag --dry-run", "migrate --local --dry-run"):
            done = kvorum(*line.split(), at)
            assert (done.returncode, loss in done.stderr) == (REFUSED, True), line
        assert "data was lost" in kvorum("doctor", at).stdout
        assert "data was lost" in kvorum("upgrade", "check", at).stdout

        (flag,) = re.findall(r"--skip-check=\S+", done.stderr)
        assert kvorum("defrag", "--dry-run", flag, at).returncode == DONE
        assert kvorum("defrag", at).returncode == REFUSED
        done = kvorum("defrag", flag, at)
        assert (done.returncode, "skipped the check 'data-loss'" in done.stderr) == (DONE, True)
        assert kvorum("doctor", at).returncode == DONE


def test_doctor_reports_a_recorded_loss_beside_a_dead_member(monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", STATE["XDG_STATE_HOME"])
    with subject_of(["stock3.6"] * 3, proxied=False) as subject:
        cluster_id = subject.headers[0].cluster_id
        journal = open_journal("defrag", cluster_id, [])
        journal.cluster_id, journal.loss = cluster_id, "in a step"
        counters = {"revision": 1000, "hash": None, "auth_revision": 0, "raft_index": 0}
        journal.baseline = ClusterBaseline(
            cluster_id=cluster_id, member_ids=frozenset(), **counters
        )
        journal.save()
        subject.cluster.move_leader(0)
        subject.cluster.kill(2)
        report = answer_of("doctor", f"--endpoints={subject.cluster.endpoints[0]}", code=FAILED)
    problems = {one["check"] for one in report["findings"] if one["severity"] == "problem"}
    assert problems == {"member status", "data loss"}


def counter(endpoint, name):
    with urlopen(f"{endpoint}/metrics") as response:
        return float(re.search(rf"(?m)^{name} (\S+)", response.read().decode())[1])


def test_witnesses_replace_the_read_of_the_keys_and_a_good_majority_is_not_removed():
    with subject_of(["stock3.6"] * 3, proxied=False) as subject:
        cluster, at = subject.cluster, f"--endpoints={','.join(subject.cluster.endpoints)}"
        with Calls(cluster.targets[0]) as calls:
            calls.put(b"large", b"sound" + bytes(500_000))
        assert kvorum("defrag", "--compaction=false", at).returncode == DONE
        sent = "etcd_network_client_grpc_sent_bytes_total"
        assert sum(counter(endpoint, sent) for endpoint in cluster.endpoints) < 500_000

        cluster.stop(0)
        path = cluster.members[0].data_dir / "member/snap/db"
        path.write_bytes(path.read_bytes().replace(b"sound", b"wrong"))
        cluster.restart(0)
        cluster.move_leader(0)
        for line in ("scale 1", "remove m2"):
            done = kvorum("member", *line.split(), at)
            assert (done.returncode, "the key 'large'" in done.stderr) == (REFUSED, True), line
        done = kvorum("member", "remove", "m1", at)
        assert (done.returncode, "the key 'large'" in done.stderr) == (DONE, True), done.stderr


async def test_no_step_is_taken_unless_the_voters_are_compared_and_still_healthy(monkeypatch):
    with start_cluster(["stock3.6"] * 3) as cluster:
        async with Client(cluster.endpoints) as client:

            async def begin(*skipped):
                invocation = Invocation(client, None, Checks(print, {*skipped}))
                operation = rolling.RollingOperation(
                    invocation, Journal(None), 0, ClusterView.find_problems
                )
                await operation.begin(view)
                return operation

            cluster.move_leader(0)
            view = await fetch_cluster_status(client)
            operation = await begin()
            cluster.kill(2)
            monkeypatch.setattr(rolling, "HASH_S_MAX", 0.1)
            with pytest.raises(OperationError, match=r"before the step.*m3 is unreachable"):
                await operation.step(view, "restart m2", lambda: pytest.fail("m3 is down"))
            with pytest.raises(rolling.NotCheckedError, match="--skip-check=data"):
                await begin()
            await begin("data")


def test_writes_during_a_step_are_verified_too(tmp_path):
    with subject_of(["stock3.6"]) as subject, background_runs(tmp_path) as begin:
        cluster, (endpoint,) = subject.cluster, subject.cluster.endpoints
        member, at = cluster.members[0], f"--endpoints={endpoint}"
        cluster.stop(0)
        shutil.copytree(member.data_dir, tmp_path / "stale")
        cluster.restart(0)
        run = begin("migrate", at, f"--backup={tmp_path / 'backup.db'}")
        assert run.wait_for_output("stop it"), run.text
        subject.write(3)
        polls = r'grpc_server_started_total{grpc_method="Alarm".*}'
        before = counter(endpoint, polls)
        wait_until(lambda: counter(endpoint, polls) > before + 2, "it has seen the writes")
        run.process.send_signal(signal.SIGINT)
        run.process.wait()
        cluster.kill(0)
        member.data_dir = tmp_path / "stale"
        cluster.restart(0)
        for _ in range(2):  # nor do new writes bring the lost ones back
            done = migrate(subject, "--wait=5s")
            assert (done.returncode, "back from 14 to 11" in done.stderr) == (REFUSED, True), (
                done.stderr
            )
            assert "data directories" not in done.stderr
            subject.write(5)


async def test_changed_hash_in_a_journal_is_excused_only_by_a_later_compaction(monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", STATE["XDG_STATE_HOME"])
    with subject_of(["stock3.6"]) as subject:
        words = "member", "scale", "1", f"--endpoints={subject.cluster.endpoints[0]}"
        async with Client(subject.cluster.endpoints) as client:
            view = await fetch_cluster_status(client)
            for compact_revision in (3, 5):
                same = await compare_members(client, view, view.members, 60)
                baseline = await take_baseline(client, view, view.members, same)
                open_journal("member", view.id, []).record(view, replace(baseline, hash=1), [])
                assert kvorum(*words).returncode == NOT_CHECKED
                await client.kv.compact(compact_revision)
                assert kvorum(*words).returncode == DONE


def test_journal_does_not_take_a_recovery_for_a_loss(monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", STATE["XDG_STATE_HOME"])
    with subject_of(["stock3.6"]) as subject:
        header, endpoints = subject.headers[0], subject.cluster.endpoints
        # A forced new cluster that has all keys; `recover-quorum` on a survivor that lagged.
        for member_ids, revision in (({header.member_id, 2, 3}, 11), ({1, 2, 3}, 12)):
            journal = open_journal("member", header.cluster_id, [])
            counters = {"revision": revision, "hash": None, "auth_revision": 0, "raft_index": 999}
            journal.baseline = ClusterBaseline(
                cluster_id=header.cluster_id, member_ids=frozenset(member_ids), **counters
            )
            journal.save()
            done = kvorum("member", "scale", "1", f"--endpoints={endpoints[0]}")
            assert (done.returncode, journal.path.exists()) == (DONE, False), done.stderr


@pytest.mark.extended
def test_long_history_of_stock_is_replayed_only_on_request_and_pages_stay_small():
    with subject_of(["stock3.6"], ["--quota-backend-bytes=36000000"]) as subject:
        (endpoint,) = subject.cluster.endpoints
        at, ranges = f"--endpoints={endpoint}", "etcd_mvcc_range_total"
        with Calls(subject.cluster.targets[0]) as calls:
            for put in [calls.put_async(b"small/%d" % n, b"") for n in range(1000)]:
                put.result()
            for _ in range(20):
                calls.put(b"large", bytes(1_000_000))
        wait_until(lambda: subject.cluster.status(0).dbSizeInUse > 19e6, "it is committed")
        assert migrate(subject, "--local", "--dry-run").returncode == DONE
        before, top = counter(endpoint, ranges), answer_of("keys", "top", at)
        assert counter(endpoint, ranges) > before + 1000 / 200
        history = answer_of("keys", "history", "large", "--limit=2", at)
        assert counter(endpoint, "etcd_debugging_mvcc_events_total") == 0
        assert (top["has_history"], history["omitted"], history["unread_until"]) == (
            False,
            18,
            1011,
        )
        for line in ("top --history", "undelete key/ --prefix", "history gone"):
            done = kvorum("keys", *line.split(), at)
            assert (done.returncode, done.stderr[:8]) == (DONE, "warning:"), line


def migrate(subject, *flags):
    cluster = subject.cluster
    at, backup = f"--endpoints={cluster.endpoints[0]}", f"--backup={cluster.folder / 'backup.db'}"
    return kvorum("migrate", at, backup, *flags)


@pytest.mark.extended
def test_way_back_works_during_nospace(tmp_path):
    def binary(name, command, quota_bytes):
        wrapper = tmp_path / name
        wrapper.write_text(f'#!/bin/sh\nexec {command} "$@" --quota-backend-bytes={quota_bytes}\n')
        wrapper.chmod(0o755)
        return f"--binary={wrapper}"

    with subject_of(["stock3.6"]) as subject:
        with Calls(subject.cluster.targets[0]) as calls:
            for put in [calls.put_async(b"pod/%d" % n, os.urandom(4200)) for n in range(200)]:
                put.result()
        small = binary("kvorum", shlex.join(server_command()), 500_000)
        assert migrate(subject, "--local", small).returncode == DONE
        with (
            Calls(subject.cluster.targets[0]) as calls,
            pytest.raises(grpc.RpcError, match="space"),
        ):
            calls.put(b"one more")
        back = migrate(
            subject, "--local", "--to=etcd", binary("stock", require_stock("3.6").etcd, 4_000_000)
        )
        assert "stock etcd 3.6" in back.stdout, back.stderr
        assert not is_kvorum(subject.process(0).args())


def test_members_out_of_reach_are_not_checked_and_the_quorum_works():
    def hidden(index, kind):
        return [f"--advertise-client-urls=http://127.0.0.1:{free_port()}"]

    with start_cluster(["stock3.6"] * 3, flags_of=hidden) as cluster:
        at = f"--endpoints={cluster.endpoints[0]}"
        report = answer_of("doctor", at, "--sample-time=0", code=NOT_CHECKED)
        assert (report["verdict"], report["summary"]["problem"]) == ("unverified", 0)
        assert answer_of("member", "list", at, code=NOT_CHECKED)["leader"]
        refused = kvorum("member", "remove", "m3", at)
        assert (refused.returncode, "the quorum works" in refused.stderr) == (REFUSED, True)
        assert kvorum("recover-quorum", at).returncode == REFUSED
        assert kvorum("defrag", "--skip-healthcheck-cluster-endpoints", at).returncode == DONE
        assert kvorum("doctor", f"--endpoints={','.join(cluster.endpoints)}").returncode == DONE


def test_removal_disarms_the_alarm_of_the_removed_member():
    with subject_of(["stock3.6"] * 3, proxied=False) as subject:
        member_id = subject.headers[2].member_id
        with Calls(subject.cluster.targets[0]) as calls:
            calls.alarm_call(AlarmRequest(action="ACTIVATE", alarm="CORRUPT", memberID=member_id))
        subject.cluster.kill(2)
        at = f"--endpoints={','.join(subject.cluster.endpoints)}"
        assert kvorum("member", "remove", "m3", at).returncode == DONE
        subject.intended.remove(2)
        assert subject.flaw() == ""


@pytest.mark.extended
def test_replacement_of_a_corrupt_leader_does_not_get_its_data(tmp_path):
    flags = ["--snapshot-count=5", "--snapshot-catchup-entries=1"]  # a new member gets a snapshot
    with (
        subject_of(["kvorum3.6"] * 3, flags, proxied=False) as subject,
        background_runs(tmp_path) as begin,
    ):
        cluster = subject.cluster
        with Calls(cluster.targets[0]) as calls:
            calls.put(b"key7", b"sound")
        subject.write(10)
        cluster.stop(2)
        damage(cluster.members[2], b"key7")
        cluster.restart(2)
        cluster.move_leader(2)
        urls = (f"--{who}-url=http://127.0.0.1:{free_port()}" for who in ("peer", "client"))
        at = f"--endpoints={','.join(cluster.endpoints)}"
        run = begin("member", "replace", "m3", "--name=m4", *urls, at)
        added = start_with_printed_flags(cluster, "kvorum3.6", run.command_of("m4"))
        run.wait_done()
        subject.intend([0, 1, added])
        assert subject.flaw() == ""


ON_ONE_MACHINE = """
import sys
from kvorum.cli.kvorum.program import run
from kvorum.ops.upgrade import rollout

own, find = int(sys.argv[1]), rollout.find_process
rollout.find_process = lambda cluster_id, member_id: member_id == own and find(cluster_id, own)
sys.exit(run(sys.argv[2:]))
"""


@pytest.mark.extended
def test_local_runs_end_on_their_own_machines_and_take_turns():
    with subject_of(["stock3.6"] * 3, proxied=False) as subject, ExitStack() as stack:
        cluster = subject.cluster
        words = ["migrate", "--local", f"--endpoints={','.join(cluster.endpoints)}"]

        def begin_on(index):
            """Start the command as on a machine that has only this member."""
            home = cluster.folder / f"home{index}"
            home.mkdir(exist_ok=True)
            member_id = str(subject.headers[index].member_id)
            command = [sys.executable, "-c", ON_ONE_MACHINE, member_id, *words]
            (log := home / "output").unlink(missing_ok=True)
            run = start_program(*command, env={"XDG_STATE_HOME": str(home)}, cwd=home, log=log)
            return stack.enter_context(run), log

        def finish(process, output):
            assert process.wait() == DONE, output.read_text()
            assert list(output.parent.glob("kvorum/journals/*")) == []
            return output.read_text()

        leader = cluster.wait_leader()
        for is_repeated in (False, True):
            told = finish(*begin_on(leader))
            assert "Next, run the same command on the machine of m" in told
            assert ("No member of this machine needs a restart" in told) == is_repeated
            assert is_kvorum(subject.process(leader).args())
        with Calls(cluster.targets[leader]) as calls:
            calls.grant_call(LeaseGrantRequest(ID=turn.LEASE_ID, TTL=600))
            runs = [begin_on(index) for index in subject.intended if index != leader]
            wait_until(
                lambda: all("has the turn" in output.read_text() for _, output in runs), "both wait"
            )
            calls.revoke_call(LeaseRevokeRequest(ID=turn.LEASE_ID))
        assert sum("All members run Kvorum" in finish(*run) for run in runs) == 1
        assert subject.flaw() == ""


@pytest.mark.extended
def test_local_run_without_the_lock_is_refused_during_nospace(tmp_path):
    with subject_of(["kvorum"] * 3, proxied=False) as subject:
        cluster, member_id = subject.cluster, subject.headers[0].member_id
        with Calls(cluster.targets[0]) as calls:
            alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member_id, alarm=NOSPACE)
            calls.alarm_call(alarm)
        command = [sys.executable, "-c", ON_ONE_MACHINE, str(member_id), "migrate", "--local"]
        command += ["--to=etcd", f"--binary={require_stock('3.6').etcd}"]
        command.append(f"--endpoints={','.join(cluster.endpoints)}")
        env, log = {"XDG_STATE_HOME": str(tmp_path)}, tmp_path / "output"
        runs = (["--dry-run"], REFUSED), ([], REFUSED), (["--skip-check=lock"], FAILED)
        for flags, code in runs:
            with start_program(*command, *flags, env=env, cwd=tmp_path, log=log) as run:
                assert run.wait() == code, log.read_text()
            assert ("add --skip-check=lock" in log.read_text()) == (code == REFUSED)
            assert ("done, but problems remain" in log.read_text()) == (code == FAILED)  # the alarm
            assert is_kvorum(subject.process(0).args()) == (code == REFUSED)
            log.unlink()


@pytest.mark.extended
def test_grpc_proxy_is_refused_and_not_taken_for_a_broken_cluster():
    port = free_port()
    with start_member("stock3.6") as server, Calls(server.target) as calls:
        calls.put(b"key", b"value")
        words = ["grpc-proxy", "start", f"--endpoints={server.target}"]
        words += [f"--listen-addr=127.0.0.1:{port}", f"--data-dir={server.data_dir}.proxy"]
        with subprocess.Popen([require_stock("3.6").etcd, *words]) as proxy, ExitStack() as stack:
            stack.callback(proxy.kill)
            at = f"--endpoints=127.0.0.1:{port}"
            wait_until(lambda: "value" in kvorum("keys", "history", "key", at).stdout, "the proxy")
            assert "(no prefix)" in kvorum("keys", "top", at).stdout
            done = kvorum("doctor", at)
    assert (done.returncode, "is a gRPC proxy" in done.stderr) == (REFUSED, True)


async def test_leaving_member_that_another_run_has_removed_is_not_compared(monkeypatch):
    monkeypatch.setattr("kvorum.ops.verify.comparison.ATTEMPTS", 1)
    with start_cluster(["stock3.6"] * 3, flags=["--strict-reconfig-check=false"]) as cluster:
        cluster.move_leader(0)
        async with Client(cluster.endpoints[:1]) as client:
            view = await fetch_cluster_status(client)
            leaving = next(member.id for member in view.members if member.name == "m3")
            invocation = Invocation(client, None, Checks(pytest.fail, set()))
            operation = rolling.RollingOperation(
                invocation, Journal(None), 60, lambda _: [], leaving={leaving}
            )
            step = partial(operation.step, view, "put", partial(client.kv.put, b"key"))

            cluster.kill(2)
            with pytest.raises(rolling.NotCheckedError, match="could not be compared"):
                await step()

            await client.cluster.member_remove(leaving)
            assert len((await step()).voters) == 2
