"""The manual's deployment on a machine with systemd, and the metrics that alerts name."""

import json
import re
import shlex
from collections.abc import Iterable
from pathlib import Path

import grpc
import pytest
import yaml

from kvorum import __version__
from kvorum.cli.kvorum.commands.deploy.monitoring import JOBS
from kvorum.client.calls.methods import ALARM
from kvorum.ops.deploy.monitoring import alerts_text, dashboard_text
from kvorum.proto.rpc_pb2 import NOSPACE, AlarmRequest
from tests.support.cluster import start_cluster, start_member
from tests.support.commands import get
from tests.support.ops_cli import DEADLINE_S, kvorum
from tests.support.params import extended
from tests.support.runbook.machine import ADDRESS, OUTPUT, Machine, start_machine
from tests.support.runbook.manual_operator import Operator
from tests.support.servers import free_port, start_server
from tests.support.waiting import wait_until

CERTIFICATES = "--cacert /etc/etcd/ca.crt --cert /etc/etcd/backup.crt --key /etc/etcd/backup.key"


def named_metrics(*groups: str) -> set[str]:
    """What the alerts of some groups, and the pictures for the same members, ask Prometheus for."""
    found = [
        rule["expr"]
        for group in yaml.safe_load(alerts_text(JOBS))["groups"]
        for rule in group["rules"]
        if group["name"] in groups
    ]
    for panel in json.loads(dashboard_text("etcd", JOBS))["panels"]:
        for target in panel.get("targets", ()):
            found.append(target["expr"])
    names = set(re.findall(r"\b(?:etcd|grpc_server|kvorum|process)_\w+", " ".join(found)))
    return {name for name in names if group_of(name) in groups}


def group_of(metric: str) -> str:
    """The group of rules for those who have the metric."""
    if metric.startswith("kvorum_backup_"):
        return "kvorum-backup"
    return "kvorum" if metric.startswith("kvorum_") else "etcd"


def missing(names: Iterable[str], text: str) -> list[str]:
    """Names without a sample in what a member answers."""
    return [name for name in names if not re.search(rf"^{name}[ {{]", text, re.M)]


@pytest.mark.parametrize("version", [extended("3.5"), "3.6"])
def test_alert_metrics_exist_in_kvorum_and_stock(version: str) -> None:
    names = named_metrics("etcd")
    if version == "3.5":
        names.remove("etcd_debugging_server_alarms")
    assert len(names) >= 25
    with start_cluster([f"kvorum{version}", f"stock{version}"]) as cluster:
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=1, alarm=NOSPACE)
        with grpc.insecure_channel(cluster.targets[0]) as channel:  # else that metric is empty
            channel.unary_unary(ALARM.path)(alarm.SerializeToString(), timeout=DEADLINE_S)
        for member in cluster.members:
            wait_until(
                lambda member=member: (
                    not missing(names, get(member.host, "/metrics", member.client_port)[1])
                ),
                f"{member.name} has them",
            )


def run_section(operator: Operator, machine: Machine) -> None:
    """Run the open section as it is written: the machine has the page's address and paths."""
    while operator.pending:
        command = operator.pending.pop(0)
        done = machine.run(f"cd /var\n{command.text}", trace=False)
        assert done.returncode == 0, done.stdout + told(machine)
        operator.check(command, done.stdout)


def test_deployment_page_commands_succeed_under_systemd(operator: Operator, tmp_path: Path) -> None:
    with start_machine(tmp_path / "log") as machine:
        operator.open("operate/systemd.md", "Run a cluster under systemd")
        run_section(operator, machine)
        operator.open("operate/static-pods.md", "Run a cluster as static Pods")
        run_section(operator, machine)
        operator.open("operate/alerts.md", "Set up alerts and a dashboard")
        run_section(operator, machine)
        assert machine.run("test -e /etc/etcd/ca.key").returncode == 1
        backup = "http://127.0.0.1:2390"
        wait_until(
            lambda: machine.run(f"curl --fail {backup}/health").returncode == 0,
            "the backup service is well",
        )
        done = machine.run("systemctl start kvorum-defrag.service && systemctl --failed --quiet")
        assert done.returncode == 0, done.stdout + told(machine)
        assert "skipped: m1" in told(machine)  # the rule does not hold
        member = f"{CERTIFICATES} https://{ADDRESS}:2379"
        answers = machine.run(f"curl -sS {member}/metrics; curl -sS {backup}/metrics").stdout
        assert not missing(named_metrics("kvorum", "kvorum-backup"), answers)
        machine.run("systemctl stop etcd.service")
        assert machine.run("systemctl is-failed etcd.service").stdout.endswith("inactive\n")
        start_as_kubelet(machine)


def start_as_kubelet(machine: Machine) -> None:
    """Start the member of the static Pod of the page, and ask it what its probes ask."""
    pki = "--dir=/etc/kubernetes/pki/etcd"
    done = machine.run(f"kvorum pki init {pki}; kvorum pki issue kubeadm node1={ADDRESS} {pki}")
    assert done.returncode == 0, done.stdout
    manifest = machine.run("cat /etc/kubernetes/manifests/etcd.yaml").stdout.partition("\n")[2]
    (container,) = yaml.safe_load(manifest)["spec"]["containers"]
    program, *flags = container["command"]
    command = shlex.join([f"/opt/kvorum/bin/{program}", *flags])
    done = machine.run(f"systemd-run --unit=pod --service-type=notify {command}")
    assert done.returncode == 0, done.stdout + told(machine)
    for probe in ("livenessProbe", "readinessProbe", "startupProbe"):
        asked = container[probe]["httpGet"]
        done = machine.run(f"curl --fail http://{asked['host']}:{asked['port']}{asked['path']}")
        assert done.returncode == 0, done.stdout


def told(machine: Machine) -> str:
    """What the services have printed."""
    return machine.run(f"cat {OUTPUT}").stdout


@pytest.mark.parametrize(
    ("kind", "image"),
    [
        ("kvorum3.5", f"localhost/kvorum/etcd:3.5.37-{__version__}"),
        ("stock3.5", "registry.k8s.io/etcd:3.5.37-0"),
    ],
)
def test_new_members_pod_has_the_clusters_implementation(kind: str, image: str) -> None:
    with start_member(kind) as member:
        done = kvorum(
            *("member", "add", "new", f"--peer-url=http://127.0.0.1:{free_port()}"),
            *("--start=pod", "--wait=1s", f"--endpoints={member.target}"),
        )
    assert f"image: {image}\n" in done.stderr
    assert ("--emulated-version=3.5\n" in done.stderr) == kind.startswith("kvorum")


def test_emulated_version_flag_overrides_the_images_variable() -> None:
    flags, env = ["--emulated-version=3.5"], {"ETCD_EMULATED_VERSION": "3.6"}
    with start_server(extra_flags=flags, env=env) as member:
        assert '"etcdserver":"3.5.' in get(member.host, "/version", member.client_port)[1]


@pytest.mark.parametrize(
    ("words", "has_password"),
    [
        ("kvorum-backup.service --endpoints=http://a:1 -- --user root:sesame", True),
        ("kvorum-backup.yaml --store=sftp://me:sesame@host/dir", True),
        ("kvorum-defrag.yaml -- --user=root --password=sesame", True),
        ("kvorum-defrag.yaml -- --user=root --password -sesame", True),
        ("kvorum-backup.yaml --store=ftp://me:open/sesame@host/dir", True),
        ("etcd.service m1=10.0.0.1 -- --discovery-password=sesame", True),
        ("kvorum-defrag.yaml --endpoints=http://a:1,http://b:2 -- --user=root", False),
    ],
)
def test_file_with_a_password_is_private_and_warned_of(
    tmp_path: Path, words: str, has_password: bool
) -> None:
    name, *rest = words.split()
    done = kvorum("deploy", name, f"--file={tmp_path}", *rest)
    assert done.returncode == 0, done.stderr
    assert "sesame" not in done.stdout + done.stderr
    assert ("contains a password" in done.stderr) == has_password
    assert (tmp_path / name).stat().st_mode & 0o777 == (0o600 if has_password else 0o644)
    assert has_password or "secretRef" in (tmp_path / name).read_text()
