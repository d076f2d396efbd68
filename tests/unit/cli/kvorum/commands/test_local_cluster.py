"""Errors of `kvorum local-cluster`. tests/repo/test_make_up.py runs a cluster."""

import json
import signal
from pathlib import Path

import pytest

import kvorum
from kvorum.cli.kvorum.program import run
from kvorum.ops.local import member as local_member
from kvorum.ops.local.cluster import LocalCluster
from kvorum.ops.local.member import LocalClusterError
from kvorum.proto.versions import DEFAULT_SERVER_VERSION
from tests.support.servers import free_port


def refused(capfd: pytest.CaptureFixture[str], *words: str) -> str:
    """The error of a command line."""
    assert run(["local-cluster", *words]) != 0
    return capfd.readouterr().err


def three(directory: Path) -> LocalCluster:
    """A cluster of three that was never started."""
    return LocalCluster(directory, client_ports=ports(3), peer_ports=ports(3))


def ports(count: int) -> list[int]:
    return [free_port() for _ in range(count)]


def test_help_lists_actions(capfd: pytest.CaptureFixture[str]) -> None:
    assert run(["local-cluster", "--help"]) == 0
    reported = capfd.readouterr().out
    assert all(action in reported for action in ("kill N", "restart N", "replace N", "status"))


def test_root_help_lists_commands(capfd: pytest.CaptureFixture[str]) -> None:
    assert run([]) == 0
    assert "local-cluster" in capfd.readouterr().out


def test_version_prints_kvorum_version(capfd: pytest.CaptureFixture[str]) -> None:
    assert run(["version"]) == 0
    reported = (
        f"kvorum version: {kvorum.__version__}\nAPI version: {DEFAULT_SERVER_VERSION.short}\n"
    )
    assert capfd.readouterr().out == reported


def test_unknown_action_is_rejected(capfd: pytest.CaptureFixture[str]) -> None:
    assert "one of start, status, kill, stop, restart, replace, logs" in refused(capfd, "explode")


def test_directory_without_cluster_is_reported(
    capfd: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    assert "holds no cluster; start one first" in refused(capfd, "status", f"--dir={tmp_path}")


def test_unknown_member_is_rejected(capfd: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    three(tmp_path)
    at = f"--dir={tmp_path}"
    assert "there is no member 4: they are 1 to 3" in refused(capfd, "kill", "4", at)
    assert "expected a member number" in refused(capfd, "kill", at)
    assert "m1 is not running" in refused(capfd, "kill", "m1", at)


@pytest.mark.parametrize("size", [0, 2, 4, 9])
def test_useless_cluster_size_is_rejected(tmp_path: Path, size: int) -> None:
    with pytest.raises(LocalClusterError, match="the size must be one of 1, 3, 5, 7"):
        LocalCluster(tmp_path, size=size)


def test_ports_must_be_different_and_enough(tmp_path: Path) -> None:
    one = free_port()
    for given in ([one, one, one], ports(2)):
        with pytest.raises(
            LocalClusterError, match="needs 3 client ports and 3 peer ports, all distinct"
        ):
            LocalCluster(tmp_path, client_ports=given)
    assert list(tmp_path.iterdir()) == []


def test_cluster_keeps_its_size_and_its_ports(tmp_path: Path) -> None:
    first = three(tmp_path)
    again = LocalCluster(tmp_path, size=3)
    assert again.endpoints == first.endpoints
    with pytest.raises(LocalClusterError, match="holds a cluster of 3 members"):
        LocalCluster(tmp_path, size=5)
    kept = ",".join(str(member.client_port) for member in first.members)
    with pytest.raises(LocalClusterError, match=f"the client ports {kept}, which cannot change"):
        LocalCluster(tmp_path, client_ports=ports(3))
    with pytest.raises(LocalClusterError, match=r"the peer ports .* cannot change"):
        LocalCluster(tmp_path, peer_ports=ports(3))


def test_client_ports_overlapping_peer_ports_are_reported(tmp_path: Path) -> None:
    with pytest.raises(LocalClusterError, match=r"port 14380 is needed twice: .* --peer-ports"):
        LocalCluster(tmp_path, client_ports=[14379, 14380, 14381])


def test_invalid_flag_is_reported_without_usage(
    capfd: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    client, peer = ports(2)
    flags = ["--size=1", f"--dir={tmp_path}", f"--client-ports={client}", f"--peer-ports={peer}"]
    reported = refused(capfd, *flags, "--", "--nix=1")
    assert reported.endswith("m1.log:\n  flag provided but not defined: -nix\n")


def test_member_killed_during_start_names_the_signal(tmp_path: Path) -> None:
    starting = three(tmp_path).member(1).start()
    starting.member.signal(signal.SIGKILL)
    with pytest.raises(LocalClusterError, match=r"m1 did not start: it got signal 9 \(Killed\)"):
        local_member.wait_ready([starting], 60)


def test_corrupt_state_file_is_reported(tmp_path: Path) -> None:
    three(tmp_path)
    (tmp_path / "cluster.json").write_text(json.dumps({"members": [{"name": "m1"}]}))
    with pytest.raises(LocalClusterError, match="cannot be read"):
        LocalCluster.opened(tmp_path)


def test_reused_pid_is_not_taken_for_a_member(tmp_path: Path) -> None:
    cluster = three(tmp_path)
    (tmp_path / "m1.pid").write_text("1")
    assert cluster.member(1).pid() is None
    cluster.stop()


@pytest.mark.slow
def test_hung_member_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_member, "STOP_S_MAX", 0.5)
    client, peer = ports(2)
    with LocalCluster(tmp_path, size=1, client_ports=[client], peer_ports=[peer]) as cluster:
        cluster.member(1).signal(signal.SIGSTOP)
        cluster.stop()
        assert cluster.running() == []


def test_actions_receive_member_flags(tmp_path: Path) -> None:
    flags = ["--snapshot-count=100"]
    LocalCluster(tmp_path, client_ports=ports(3), peer_ports=ports(3), extra_flags=flags)
    assert LocalCluster.opened(tmp_path).member(2).command()[-1] == "--snapshot-count=100"


def test_start_with_a_number_suggests_the_right_command(
    capfd: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    assert "`restart N` starts one" in refused(capfd, "start", "2", f"--dir={tmp_path}")
    assert list(tmp_path.iterdir()) == []
