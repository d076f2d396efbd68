"""What a member that cannot found or join a cluster says: compared with stock 3.5.1, flag by flag.

Each case is run with stock and with ours, on the same ports, beside the same running cluster.
"""

import json
import re
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, command_of, start_cluster
from tests.support.commands import output_of
from tests.support.params import extended
from tests.support.servers import Server, free_port

TOLD = {"failed to start etcd", "discovery failed", "failed to start"}
JOINS = "--initial-cluster-state=existing"
MEMBER = re.compile(r"&\{ID:.*?\}\}")


def starts(folder: Path, kind: str, flags: list[str], ports: tuple[int, int]) -> Server:
    """A server named x, not started. Flags may use {own} for its peer URL."""
    command, own = command_of(kind)
    if kind == "stock3.4":
        own.append("--logger=zap")
    server = Server(
        command=command,
        name="x",
        data_dir=folder / kind,
        log_path=folder / f"{kind}.log",
        client_port=ports[0],
        peer_port=ports[1],
    )
    server.extra_flags = [*(flag.replace("{own}", server.peer_url) for flag in flags), *own]
    return server


def failure_of(server: Server) -> tuple[int, list[tuple[str, str]]]:
    """Exit code, and what the log tells of the failure, without what differs by nature."""
    server.start()
    code = server.wait_exit(60)
    told = []
    for line in server.log_text().splitlines():
        try:
            record = json.loads(line)
        except ValueError:
            continue
        if record.get("msg") in TOLD:
            text = re.sub(r"\b[0-9a-f]{14,16}\b", "<id>", record.get("error", ""))
            told.append((record["msg"], _members_sorted(text)))
    return code, told


def _members_sorted(text: str) -> str:
    """Stock prints members in the order of a Go map, which is random."""
    members = iter(sorted(MEMBER.findall(text)))
    return MEMBER.sub(lambda _: next(members), text)


def compare(
    folder: Path, flags: list[str], *, kinds: tuple[str, str] = ("stock3.5", "kvorum3.5")
) -> tuple[int, list[tuple[str, str]]]:
    """What both say, which must be the same. What we add stands behind a semicolon."""
    ports = free_port(), free_port()
    stock, ours = (failure_of(starts(folder, kind, flags, ports)) for kind in kinds)
    shortened = [
        (msg, re.sub(r"; --initial-cluster must name .*", "", text)) for msg, text in ours[1]
    ]
    assert (ours[0], shortened) == stock
    assert stock[1], "stock said nothing of the failure"
    return stock


def join_flags(cluster: Cluster) -> list[str]:
    return [f"--initial-cluster={cluster.initial_cluster},x={{own}}", JOINS]


@pytest.mark.parametrize(
    ("members", "flags", "text"),
    [
        ("y={own}", [], "couldn't find local name"),
        ("", [], "couldn't find local name"),
        ("x={own},y={own}", [], "has duplicate url"),
        ("x={own},x={own}", [], "failed to resolve"),
        ("x={own}", ["--initial-advertise-peer-urls=http://127.0.0.1:1"], ""),
        ("m1=http://127.0.0.1:1", [JOINS], ""),
        ("x={own},y={own}", [JOINS], ""),
        ("m1=http://127.0.0.1:1,x={own}", [JOINS], "could not retrieve cluster information"),
    ],
)
def test_invalid_initial_cluster_fails_as_in_stock(members, flags, text, tmp_path):
    assert text in compare(tmp_path, [f"--initial-cluster={members}", *flags])[1][0][1]


def test_startup_warns_of_permissive_data_dir(tmp_path: Path) -> None:
    ports = free_port(), free_port()
    told = []
    for kind in ("stock3.5", "kvorum3.5"):
        server = starts(tmp_path, kind, [], ports)
        for mode in (0o700, 0o755):
            server.data_dir.mkdir(exist_ok=True)
            server.data_dir.chmod(mode)
            server.log_path.unlink(missing_ok=True)
            server.start()
            server.wait_ready()
            server.stop()
            records = [
                json.loads(line) for line in server.log_text().splitlines() if line[:1] == "{"
            ]
            lines = [one for one in records if one["msg"] == "check file permission"]
            told.append([one["error"].replace(str(server.data_dir), "<dir>") for one in lines])
    assert told[:2] == told[2:]
    assert told[0] == []
    assert "drwxr-xr-x" in told[1][0]


def test_join_without_member_add_or_with_other_peer_urls_fails(tmp_path: Path) -> None:
    with start_cluster(["stock3.5"]) as cluster:
        flags = join_flags(cluster)
        (early := tmp_path / "early").mkdir()
        assert "member count is unequal" in compare(early, flags)[1][0][1]
        at = f"--endpoints={cluster.targets[0]}"
        output_of(at, "member", "add", "x", "--peer-urls=http://127.0.0.1:1")
        told = compare(tmp_path, flags)
    assert "no match found for existing member" in told[1][0][1]


@pytest.mark.parametrize("kind", [extended("stock3.5"), "kvorum3.5"])
def test_bootstrap_after_data_loss_fails_as_already_bootstrapped(kind: str, tmp_path: Path) -> None:
    """It would found a second cluster with the ids of the first."""
    with start_cluster([kind] * 3) as cluster:
        lost = cluster.members[2]
        lost.kill9()
        lost.data_dir.rename(tmp_path / kind)
        lost.log_path.unlink()
        code, told = failure_of(lost)
    assert code == 1
    text = "member <id> has already been bootstrapped"
    assert told == [("failed to start etcd", text), ("discovery failed", text)]


@pytest.mark.parametrize("kind", ["stock3.4", "kvorum3.4"])
def test_join_with_older_version_fails(tmp_path: Path, kind: str) -> None:
    """Stock 3.4 is asked for its text; the cluster's version is 3.5."""
    with start_cluster(["stock3.5"]) as cluster:
        ports = free_port(), free_port()
        at = f"--endpoints={cluster.targets[0]}"
        output_of(at, "member", "add", "x", f"--peer-urls=http://127.0.0.1:{ports[1]}")
        flags = join_flags(cluster)
        server = starts(tmp_path, kind, flags, ports)
        code, _ = failure_of(server)
        assert code == 1
        assert "incompatible with current running cluster" in server.log_text()


@pytest.mark.parametrize("kind", [extended("stock3.5"), "kvorum3.5"])
def test_cluster_id_mismatch_is_logged_on_both_sides(kind: str) -> None:
    """The same URLs, founded with another token, beside a member of the other kind."""
    other = "kvorum3.5" if kind == "stock3.5" else "stock3.5"
    with start_cluster([kind, other, other]) as cluster:
        strayed = cluster.members[0]
        strayed.terminate()
        strayed.data_dir.rename(strayed.data_dir.with_suffix(".old"))
        strayed.log_path.unlink()
        strayed.extra_flags.append("--initial-cluster-token=another")
        strayed.start()
        cluster.wait_log(0, "cluster ID mismatch")
        cluster.wait_log(1, "cluster ID mismatch")
        cluster.wait_leader(other_than=0)
        strayed.stop()
