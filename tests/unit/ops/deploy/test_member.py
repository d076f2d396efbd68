"""The command line, systemd unit and Pod of a new member."""

import shlex
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from kvorum.ops.deploy.member import MemberSpec, default_client_url
from kvorum.ops.members.inherit import (
    find_program,
    inherit_monitoring,
    inherit_tls,
    inherit_whitelist,
    inherited_flags,
)
from kvorum.ops.members.plan import NewMember
from kvorum.ops.status.cluster_status import MemberView
from tests.support.programs import run_program

START = MemberSpec(
    name="m 4",
    peer_urls=("https://10.0.0.4:2380",),
    client_urls=("https://10.0.0.4:2379",),
    initial_cluster="m1=https://10.0.0.1:2380,m 4=https://10.0.0.4:2380",
    extra_flags=("--experimental-x=100% $HOME",),
    image="registry.k8s.io/etcd:3.5.21-0",
)


def test_missing_certificates_are_detected() -> None:
    assert START.lacks_certificates("command")
    assert START.lacks_certificates("systemd")
    assert not START.lacks_certificates("pod")
    assert not replace(START, extra_flags=("--cert-file=m4.crt",)).lacks_certificates("command")
    plain = replace(START, peer_urls=("http://m4:2380",), client_urls=("http://m4:2379",))
    assert not plain.lacks_certificates("command")


def test_command_text_is_valid_shell() -> None:
    assert shlex.split(START.text("command").replace("\\\n", "")) == START.args()


@pytest.mark.integration
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    analyze = shutil.which("systemd-analyze")
    if analyze is None:
        pytest.skip("no systemd-analyze")
    unit = tmp_path / "etcd.service"
    (tmp_path / "etcd").symlink_to("/bin/true")
    unit.write_text(replace(START, bin=str(tmp_path)).text("systemd"))
    done = run_program(analyze, "verify", "--man=no", str(unit))
    assert (done.returncode, done.stderr) == (0, "")
    assert "100%% $$HOME" in unit.read_text()


def test_pod_matches_kubeadm() -> None:
    pod = yaml.safe_load(START.text("pod"))
    (container,) = pod["spec"]["containers"]
    command = container["command"]
    here, there = "https://127.0.0.1:2379", "https://10.0.0.4:2379"
    assert f"--listen-client-urls={here},{there}" in command
    assert f"--advertise-client-urls={there}" in command
    annotations = pod["metadata"]["annotations"]
    assert annotations == {"kubeadm.kubernetes.io/etcd.advertise-client-urls": there}
    assert "--peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt" in command
    assert "--listen-metrics-urls=http://127.0.0.1:2381" in command
    assert container["livenessProbe"]["httpGet"]["port"] == 2381
    names = [one["name"] for one in container["volumeMounts"]]
    assert names == [one["name"] for one in pod["spec"]["volumes"]] == ["etcd-data", "etcd-certs"]


def test_pod_passes_no_new_flags_to_old_image() -> None:
    new = replace(START, is_36=True).text("pod")
    assert "--feature-gates=InitialCorruptCheck=true" in new
    assert "path: /readyz" in new
    assert "--feature-gates" not in START.text("pod")
    assert "/readyz" not in START.text("pod")


def test_operator_flags_override_kubeadm_defaults() -> None:
    own = replace(START, extra_flags=("--cert-file=/own.crt",)).text("pod")
    assert own.count("- --cert-file=") == 1
    assert "--cert-file=/own.crt" in own


def test_members_listen_on_addresses_and_advertise_names() -> None:
    words = replace(START, peer_urls=("http://m4.example:2380",)).args()
    assert "--listen-peer-urls=http://0.0.0.0:2380" in words
    assert "--initial-advertise-peer-urls=http://m4.example:2380" in words
    assert default_client_url("http://[::1]:2380", "https") == "https://[::1]:2379"


def test_separate_wal_dir_is_mounted_in_a_pod_and_made_for_a_unit() -> None:
    start = replace(START, extra_flags=("--wal-dir", "/var/lib/etcd-wal"))
    assert "mountPath: /var/lib/etcd-wal\n" in start.text("pod")
    assert "StateDirectory=etcd-wal\n" in start.text("systemd")


def test_new_member_inherits_the_shared_flags_that_all_members_agree_on() -> None:
    common = ["etcd", "--name=m", "--quota-backend-bytes", "-1"]
    lines = [[*common, "--max-txn-ops=1"], [*common, "--max-txn-ops=2"], []]
    assert inherited_flags(lines) == {"quota-backend-bytes": "-1"}
    assert inherited_flags([["etcd", "--pre-vote"], ["etcd", "--pre-vote=true"]]) == {
        "pre-vote": "true"
    }


@pytest.mark.parametrize(
    ("lists", "url", "expected"),
    [
        (["lb,a", "lb,a"], "http://c:2379", "lb,a,c"),
        (["lb,a", "b,lb"], "http://[fd00::3]:2379", "lb,fd00::3"),
        (["a", "b"], "http://Node:2379", "Node,node"),
        (["a,c"], "http://c:2379", "a,c"),
        (["a", "*"], "http://c:2379", None),
        ([""], "http://c:2379", None),
    ],
)
def test_new_member_whitelists_the_shared_hosts_and_its_own(lists, url, expected) -> None:
    lines = [["etcd", f"--host-whitelist={hosts}"] for hosts in lists]
    assert inherit_whitelist([*lines, []], [url]).get("host-whitelist") == expected


@pytest.mark.parametrize("count", [1, 3])
def test_new_member_inherits_the_program_and_the_tls_flags_with_its_own_files(count: int) -> None:
    line = (
        "python3 -I /opt/kvorum/bin/etcd --data-dir /etcd --client-cert-auth --key-file=/{0}"
        " --cert-file /m1x/m{0}.crt --peer-cert-file=/10.0.0.{0}/peer.crt --trusted-ca-file=/ca.crt"
    )
    running = [
        (MemberView(n, f"m{n}", (f"https://10.0.0.{n}:2380",), (), False), line.format(n).split())
        for n in range(1, count + 1)
    ]
    new = NewMember("m4", ("https://10.0.0.4:2380",))
    assert inherit_tls(running, new, {"key-file": "/own.key"})[0] == {
        "client-cert-auth": "true",
        "cert-file": "/m1x/m4.crt",
        "peer-cert-file": "/10.0.0.4/peer.crt",
        "trusted-ca-file": "/ca.crt",
    }
    assert inherit_tls(running, new, {})[1] == ["key-file"] * (count > 1)
    lines = [line.split(), ["/usr/bin/etcd"]]
    assert find_program(lines, of_kvorum=True) == "/opt/kvorum/bin/etcd"
    assert find_program(lines, of_kvorum=False) == "/usr/bin/etcd"


@pytest.mark.parametrize(
    ("host", "theirs", "expected"),
    [
        ("10.0.0.9", "http://10.0.0.{}:2381", "http://10.0.0.9:2381"),
        ("10.0.0.9", "http://127.0.0.1:2381", "http://127.0.0.1:2381"),
        ("[fd00::9]", "https://10.0.0.{}:2381", "https://[fd00::9]:2381"),
        ("m9.example", "http://127.0.0.1:2381,http://10.0.0.{}:2381", "http://0.0.0.0:2381"),
        ("10.0.0.9", "http://127.0.0.1:238{}", None),
        ("10.0.0.1", "http://0.0.0.0:2381", None),
    ],
)
def test_new_member_gets_its_own_metrics_url_and_audit_log(host, theirs, expected) -> None:
    running = [
        (
            MemberView(n, f"m{n}", (f"http://10.0.0.{n}:2380",), (), is_learner=False),
            ["etcd", f"--listen-metrics-urls={theirs.format(n)}", f"--audit-log=/logs/m{n}.log"],
        )
        for n in (1, 2)
    ]
    new = NewMember("m9", (f"http://{host}:2380",), ())
    flags = inherit_monitoring(running, new, of_kvorum=True)
    assert (flags.get("listen-metrics-urls"), flags["audit-log"]) == (expected, "/logs/m9.log")
    assert "audit-log" not in inherit_monitoring(running, new, of_kvorum=False)


def test_every_form_creates_the_directory_of_the_audit_log() -> None:
    urls = ("http://10.0.0.9:2380",)
    spec = MemberSpec("m9", urls, urls, "", extra_flags=("--audit-log=/var/log/a b/audit.log",))
    assert spec.text("command").startswith("mkdir -p -- '/var/log/a b'\netcd ")
    assert '"/var/log/a b" \\\n    etcd\n' in spec.text("systemd").partition("ExecStartPre=+")[2]
    assert "path: /var/log/a b\n      type: DirectoryOrCreate" in spec.text("pod")


@pytest.mark.parametrize("network", ["10.0.0", "192.0.2"])
def test_metrics_url_stays_on_the_network_of_the_peers_or_of_the_clients(network: str) -> None:
    def urls(number: int) -> tuple[tuple[str], tuple[str]]:
        return (f"http://10.0.0.{number}:2380",), (f"http://192.0.2.{number}:2379",)

    running = [
        (
            MemberView(n, f"m{n}", *urls(n), is_learner=False),
            ["etcd", f"--listen-metrics-urls=http://{network}.{n}:2381"],
        )
        for n in (1, 2)
    ]
    flags = inherit_monitoring(running, NewMember("m9", *urls(9)), of_kvorum=True)
    assert flags == {"listen-metrics-urls": f"http://{network}.9:2381"}
