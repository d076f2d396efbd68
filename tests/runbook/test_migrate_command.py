"""`kvorum migrate`, as docs/operate/migrate.md describes it: to Kvorum and back, under load."""

import json
import os
import shlex
import signal
import sysconfig
from random import Random

import pytest
import yaml

from kvorum.auth.options import METHODS
from kvorum.ops.node.command_line import flags_of, is_kvorum
from kvorum.ops.upgrade.pod_watch import KUBEADM_WAIT_S
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.tls.blocks import Block
from kvorum.tls.pem import write_key
from tests.runbook.kubelet import MIRROR_POD_S, Kubelet
from tests.support.auth.key_files import key_of
from tests.support.background import background_runs
from tests.support.certificates import Certificates
from tests.support.cluster import command_of, start_member
from tests.support.commands import is_well, output_of
from tests.support.interop.v2 import v2
from tests.support.ops_cli import DONE, FAILED, REFUSED, WRONG_USE, answer_of, kvorum
from tests.support.params import stock_versions
from tests.support.runbook.endpoints import at
from tests.support.runbook.local_upgrade import local_cluster
from tests.support.runbook.machine import start_machine
from tests.support.runbook.writer import Writer
from tests.support.seeds import seeds
from tests.support.servers import free_port, server_command
from tests.support.stock import ALONE_FLAGS, require_stock
from tests.support.waiting import wait_until


def migrate(cluster, *flags):
    return ["migrate", at(cluster), f"--backup={cluster.folder / 'backup.db'}", *flags]


def back_to(version):
    return ["--to=etcd", "--local", f"--binary={require_stock(version).etcd}"]


def processes(cluster):
    headers = [cluster.status(index).header for index in range(len(cluster.members))]
    return [find_process(one.cluster_id, one.member_id) for one in headers]


@pytest.mark.parametrize(
    "version",
    [
        *stock_versions("3.2", "3.6", "3.7"),
        *(pytest.param(f"3.{n}", marks=pytest.mark.soak) for n in (3, 4, 5)),
    ],
)
def test_migrate_round_trip_keeps_version_and_writes(version):
    with local_cluster([f"stock{version}"] * 3) as cluster:
        cluster.wait_version(0, version)
        before = [one.args() for one in processes(cluster)]
        done = kvorum(*migrate(cluster, "--local", "--dry-run"), "--output=json")
        assert (done.returncode, "the preflight checks passed" in done.stderr) == (DONE, True)
        assert sorted(json.loads(done.stdout)["local"]) == ["m1", "m2", "m3"]
        assert cluster.running() == [0, 1, 2]
        with Writer(cluster.endpoints) as writer:
            assert len(answer_of(*migrate(cluster, "--local"))["moved"]) == 3
            for words in (one.args() for one in processes(cluster)):
                assert (is_kvorum(words), flags_of(words)["emulated-version"]) == (True, version)
            assert answer_of(*migrate(cluster, "--local"))["moved"] == []
            assert len(answer_of(*migrate(cluster, *back_to(version)))["moved"]) == 3
        assert [one.args() for one in processes(cluster)] == before
        cluster.wait_version(0, version)
        assert writer.acknowledged
        assert not any(map(writer.missing, cluster.targets))
        assert (cluster.folder / "backup.db").exists()


@pytest.mark.extended
def test_migrate_resumes_or_rolls_back_after_kill(tmp_path):
    for seed in seeds(1):
        random = Random(seed)
        with local_cluster(["stock3.6"] * 3) as cluster, background_runs(tmp_path) as begin:
            ways = {True: ["--local"], False: back_to("3.6")}
            with Writer(cluster.endpoints) as writer:
                for _ in range(3):
                    before = processes(cluster)
                    count = sum(is_kvorum(one.args()) for one in before)
                    forward = random.choice([True] * (count < 3) + [False] * (count > 0))
                    run = begin(*migrate(cluster, *ways[forward]))
                    assert run.wait_for_output("local member: will"), run.text
                    assert "stop it, and" not in run.text
                    wait_until(
                        lambda before=before: not all(map(is_running, before)), "a member stops"
                    )
                    run.kill()
                    wait_until(
                        lambda cluster=cluster: all(
                            is_well(one.host, one.client_port) for one in cluster.members
                        ),
                        "all members serve",
                    )
                forward = random.random() < 0.5
                begin(*migrate(cluster, *ways[forward])).wait_done()
            assert [is_kvorum(one.args()) for one in processes(cluster)] == [forward] * 3
            assert not any(map(writer.missing, cluster.targets))


def is_running(process):
    try:
        return any(process.written(".wal"))
    except OSError:
        return False


def test_migrate_rolls_back_member_that_fails_after_its_start(tmp_path):
    program, hidden = tmp_path / "etcd", f"127.0.0.1:{free_port()}"
    etcdctl = require_stock("3.5").etcdctl
    with local_cluster(["stock3.5"]) as cluster:
        (member,) = cluster.members
        program.write_text(
            '#!/bin/sh\n[ "$1" = --version ] && echo "Git SHA: kvorum" && exit\n'
            f'{shlex.join(server_command())} "$@" --listen-client-urls=http://{hidden} &\n'
            f"until {etcdctl} --endpoints={hidden} put by Kvorum; do :; done\n"
            "kill -9 $!; wait; exit 7\n"
        )
        program.chmod(0o755)
        with Writer(cluster.endpoints) as writer:
            done = kvorum(*migrate(cluster, "--local", f"--binary={program}"))
        assert done.returncode == FAILED
        assert "exited with 7). It was rolled back" in done.stderr
        assert output_of(at(cluster), "get", "by").split() == ["by", "Kvorum"]
        assert not writer.missing(member.target)


def test_migrate_preflight_names_blockers_and_changes_nothing(tmp_path):
    with local_cluster(["stock3.5"]) as cluster:
        (member,) = cluster.members
        for flags, code, text in (
            (["--to=mysql"], WRONG_USE, "must be one of"),
            (["--backup=/no/such/file", "--dry-run"], WRONG_USE, "not a writable directory"),
            (["--local", "--binary=/no/etcd"], WRONG_USE, "not an executable file"),
            (["--local", f"--binary={require_stock('3.5').etcd}"], WRONG_USE, "is not Kvorum"),
        ):
            done = kvorum(*migrate(cluster, *flags))
            assert (done.returncode, text in done.stderr) == (code, True), done.stderr
        member.extra_flags.append("--enable-v2")
        cluster.restart(0)
        v2(member, "PUT", b"value=1")
        done = kvorum(*migrate(cluster, "--local"))
        assert (done.returncode, "--enable-v2=true is not supported" in done.stderr) == (
            REFUSED,
            True,
        )
        member.extra_flags.remove("--enable-v2")
        cluster.restart(0)
        done = kvorum(*migrate(cluster, "--local"))
        assert (
            done.returncode,
            "v2 data, which Kvorum does not serve: 1 key (/net)" in done.stderr,
        ) == (REFUSED, True)
        assert (cluster.running(), (cluster.folder / "backup.db").exists()) == ([0], False)


def test_migrate_preflight_checks_config_file_and_certificates(tmp_path):

    with local_cluster(["stock3.6"]) as cluster:
        (member,) = cluster.members
        settings = {
            name: value
            for name, value in flags_of(member.flags()).items()
            if "url" in name or name in {"name", "data-dir"}
        }
        config = tmp_path / "etcd.yaml"
        config.write_text(yaml.safe_dump(settings))
        member.extra_flags.append(f"--config-file={config}")
        cluster.restart(0)
        assert answer_of(*migrate(cluster, "--dry-run"))["members"] == ["m1"]
        settings["peer-transport-security"] = {
            "cert-file": "/no/peer.crt",
            "key-file": "/no/peer.key",
        }
        config.write_text(yaml.safe_dump(settings))
        done = kvorum(*migrate(cluster, "--dry-run"))
        assert (done.returncode, "/no/peer.crt" in done.stderr) == (REFUSED, True), done.stderr
        settings["auth-token"] = "jwt,sign-method=HS256,priv-key=/no/jwt.key"
        config.write_text(yaml.safe_dump(settings))
        done = kvorum(*migrate(cluster, "--dry-run"))
        assert (done.returncode, "/no/jwt.key" in done.stderr) == (REFUSED, True), done.stderr


def test_migrate_to_etcd_names_each_value_that_stock_rejects(tmp_path):
    with local_cluster(["kvorum3.6"]) as cluster:
        (member,) = cluster.members
        flags = flags_of(member.flags())
        settings = {name: flags[name] for name in flags if "url" in name or name == "data-dir"}
        settings |= {"name": member.name, "max-wals": "3", "grpc-keepalive-timeout": "5s"}
        settings["peer-transport-security"] = {"crl-file": str(Certificates(tmp_path).crl())}
        (tmp_path / "etcd.yaml").write_text(yaml.safe_dump(settings))
        member.extra_flags.append(f"--config-file={tmp_path}/etcd.yaml")
        cluster.restart(0)
        done = kvorum(*migrate(cluster, *back_to("3.6")))
        assert done.returncode == REFUSED, done.stderr
        for text in ('max-wals: "3" (write 3)', 'timeout: "5s" (write 5000000000)'):
            assert text in done.stderr, done.stderr
        assert "peer-transport-security.crl-file, which stock ignores" in done.stderr


@pytest.mark.extended
@pytest.mark.parametrize(("method", "text"), [("EdDSA", "needs etcd 3.6"), ("ES256", "EC PARAM")])
def test_migrate_to_etcd_is_blocked_by_jwt_key_of_kvorum_only(method, text, tmp_path):
    key = tmp_path / "key"
    write_key(key, key_of(METHODS[method]))
    if method == "ES256":
        curve = Block("EC PARAMETERS", bytes.fromhex("06082a8648ce3d030107"))
        key.write_bytes(curve.encode() + key.read_bytes())
    flag = f"--auth-token=jwt,sign-method={method},priv-key={key}"
    with start_member("stock3.5", flag, wait=False) as stock:
        assert stock.wait_exit() != 0
    with local_cluster(["kvorum3.5"]) as cluster:
        cluster.members[0].extra_flags.append(flag)
        cluster.restart(0)
        done = kvorum(*migrate(cluster, *back_to("3.5")))
        assert (done.returncode, text in done.stderr) == (REFUSED, True), done.stderr


@pytest.mark.extended
@pytest.mark.parametrize("version", stock_versions("3.4", "3.5"))
@pytest.mark.parametrize(
    ("flag", "text"),
    [
        ("--kvorum-nospace-auto-recovery", "unknown flags --kvorum-"),
        ("--max-learners=2", "-max-learners"),
    ],
)
def test_migrate_to_etcd_is_blocked_by_unknown_flag(version, flag, text):
    with local_cluster([f"kvorum{version}"]) as cluster:
        cluster.members[0].extra_flags.append(flag)
        cluster.restart(0)
        done = kvorum(*migrate(cluster, *back_to(version)))
        assert (done.returncode, text in done.stderr) == (REFUSED, True), done.stderr


def test_migrate_to_etcd_names_a_removed_flag_without_asking_a_binary():
    with local_cluster(["kvorum3.7"]) as cluster:
        cluster.members[0].extra_flags.append("--experimental-initial-corrupt-check")
        cluster.restart(0)
        done = kvorum(*migrate(cluster, "--to=etcd", "--dry-run"))
        assert done.returncode == REFUSED, done.stderr
        assert "unknown flags --experimental-initial-corrupt-check" in done.stderr


@pytest.mark.extended
@pytest.mark.parametrize("side", ["--", "--peer-"])
def test_migrate_is_blocked_by_ca_unenforced_in_33(side, tmp_path):
    assert kvorum("pki", "init", f"--dir={tmp_path}/pki").returncode == 0
    with local_cluster(["stock3.3"]) as cluster:
        for flag, code in (
            (f"{side}trusted-ca-file={tmp_path}/pki/ca.crt", REFUSED),
            (f"{side}client-cert-auth", 0),
        ):
            cluster.members[0].extra_flags.append(flag)
            cluster.restart(0)
            done = kvorum(*migrate(cluster, "--dry-run"))
            assert (done.returncode, f"{side}client-cert-auth" in done.stderr) == (code, bool(code))


def test_migrate_names_its_own_etcd_by_the_link_on_the_path(tmp_path):
    """The link outlasts an upgrade of the archive, and the archive's directory does not."""
    (tmp_path / "etcd").symlink_to(os.path.join(sysconfig.get_path("scripts"), "etcd"))
    with local_cluster(["stock3.5"]) as cluster:
        plan = answer_of(*migrate(cluster, "--local", "--dry-run"), env={"PATH": str(tmp_path)})
    assert f"start {tmp_path}/etcd in its place" in plan["local"]["m1"]


@pytest.mark.extended
def test_migrate_waits_for_manual_restart(tmp_path):
    with local_cluster(["kvorum3.5"]) as cluster, background_runs(tmp_path) as begin:
        (member,) = cluster.members
        run = begin(
            *migrate(cluster, "--to=etcd", "--restart-command=echo restart $MEMBER as $VERSION")
        )
        assert run.wait_for_output("restart m1 as 3.5"), run.text
        os.kill(member.pid, signal.SIGTERM)
        member.process.wait()
        member.command = command_of("stock3.5")[0]
        member.extra_flags.remove("--emulated-version=3.5")
        cluster.restart(0)
        run.wait_done()


@pytest.mark.extended
def test_migrate_round_trip_restores_static_pod_manifest(tmp_path):
    with local_cluster(["stock3.5"]) as cluster, background_runs(tmp_path) as begin:
        kubelet = Kubelet(cluster, "stock3.5", tmp_path)
        first = kubelet.container
        for to, image in (("kvorum", "kvorum"), ("etcd", "stock3.5")):
            flags = [f"--to={to}", *kubelet.flags, f"--image={image}"]
            kubelet.replace_pod(run := begin(*migrate(cluster, *flags), env=kubelet.env))
            run.wait_done()
        assert kubelet.container == first


@pytest.mark.extended
def test_migrate_resumed_while_the_kubelet_is_slow_keeps_the_new_pod(tmp_path):
    with local_cluster(["stock3.5"]) as cluster, background_runs(tmp_path) as begin:
        kubelet = Kubelet(cluster, "stock3.5", tmp_path)
        words = migrate(cluster, *kubelet.flags, "--image=kvorum")
        kubelet.stop_pod(run := begin(*words, env=kubelet.env))
        run.kill()
        kubelet.delete_mirror_pod(run := begin(*words, env=kubelet.env), KUBEADM_WAIT_S)
        kubelet.start_pod()
        run.wait_done()
        assert (kubelet.container["image"], "as before" in run.text) == ("kvorum", False)


@pytest.mark.extended
def test_migrate_with_short_wait_warns_and_still_completes_the_rollback(tmp_path):
    """The kubelet starts the new Pod only after the rollback has begun."""
    with local_cluster(["stock3.5"]) as cluster, background_runs(tmp_path) as begin:
        kubelet = Kubelet(cluster, "stock3.5", tmp_path)
        words = migrate(cluster, *kubelet.flags, "--image=kvorum", "--wait=30s")
        kubelet.stop_pod(run := begin(*words, env=kubelet.env))
        new = kubelet.container
        kubelet.delete_mirror_pod(run)
        assert run.wait_for_output("to run the old Pod again"), run.text
        kubelet.start_pod(new)
        kubelet.delete_mirror_pod(run, 2 * MIRROR_POD_S)
        assert run.process.poll() is None, run.text
        kubelet.stop_pod(run)
        kubelet.start_pod()
        assert run.process.wait(60) == FAILED
        for text in (
            "may roll back a good Pod",
            "in 30 s (this command was waiting for",
            "was rolled back",
        ):
            assert text in run.text


@pytest.mark.extended
@pytest.mark.parametrize(("old", "command"), [("stock3.4", "upgrade run"), ("stock3.5", "migrate")])
def test_local_restart_rejects_binary_that_member_user_cannot_run(old, command, tmp_path):
    new = "/opt/kvorum/bin/etcd" if command == "migrate" else require_stock("3.5").etcd
    with start_machine(tmp_path / "log") as machine:
        done = machine.run(
            f"cd /var/tmp; cp {command_of(old)[0][0]} old; mkdir -m 700 private\n"
            f"cp {new} private/new; cp private/new new\n"
            "setpriv --reuid=77 --regid=78 --clear-groups ./old >log 2>&1 &\n"
            "etcdctl --dial-timeout=30s --command-timeout=30s put key value\n"
            f"kvorum {command} --local --binary=./new --dry-run\n"
            f"kvorum {command} --local --binary=private/new || pidof old | sed s/.*/alive/"
        )
    assert "would stop process" in done.stdout, done.stdout
    assert "user 77, who runs the member, cannot run" in done.stdout, done.stdout
    assert "alive" in done.stdout.splitlines(), done.stdout


@pytest.mark.extended
def test_migrate_round_trip_works_with_systemd_unit(tmp_path):
    unit = tmp_path / "member.service"
    unit.write_text(
        "[Service]\nType=notify\nRestart=always\nEnvironmentFile=-/var/env\n"
        f"ExecStart=/var/tmp/etcd --data-dir=/var/lib/etcd {' '.join(ALONE_FLAGS)} $MORE\n"
    )
    with start_machine(tmp_path / "log") as machine:
        done = machine.run(
            f"cd /var; cp {unit} /etc/systemd/system; cp {require_stock('3.6').etcd} /var/tmp\n"
            "systemctl start member; etcdctl put key value\n"
            "echo ETCD_FORCE_NEW_CLUSTER=1 >/var/env; kvorum migrate --dry-run || rm /var/env\n"
            "kvorum migrate --local --binary=/opt/kvorum/bin/etcd --wait=60s\n"
            "kvorum migrate --to=etcd --local --binary=/var/tmp/etcd --wait=60s\n"
            "etcdctl get key --print-value-only"
        )
    lines = {
        "All members run Kvorum (emulating etcd 3.6).",
        "All members run stock etcd 3.6.",
        "value",
    }
    assert lines <= set(done.stdout.splitlines()), done.stdout
    assert "with ETCD_FORCE_NEW_CLUSTER in /var/env, a restart removes" in done.stdout
