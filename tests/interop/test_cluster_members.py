"""Members added, removed, promoted and moved: our etcdctl and our members beside stock's."""

import re

import grpc
import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.support.calls import Calls
from tests.support.cluster import Cluster, is_kvorum, start_cluster
from tests.support.commands import etcdctl
from tests.support.params import extended
from tests.support.servers import Server, free_port
from tests.support.waiting import wait_until

HEALTHY_S = 60.0
"""Strict checks want every member to have been connected for 5 s."""
CALL_S = 20.0
UNUSED = ("url", "other", "third")
"""Names of the peer URLs of members that are never started.

A member ID is a hash of the peer URLs and the current second, and a removed ID is rejected. So no
URL is added twice."""

# Not compared: the JSON of a learner's update, which stock 3.5.26 makes a voter of in its list of
# members (and not in raft). Ours stays a learner.
SCRIPT = (
    "member list",
    "member list -w table",
    "member add",
    "member add x",
    "member add x http://127.0.0.1:1",
    "member add x y",
    "member add x --peer-urls=127.0.0.1:1",
    "member add x --peer-urls=ftp://127.0.0.1:1",
    "member add x --peer-urls={m1-url}",
    "member add x --learner --peer-urls={url}",
    "member list",
    "member list -w fields",
    "member add y --learner --peer-urls={other}",
    "member add y --peer-urls={url},{other}",
    "member promote {new}",
    "member promote {m1}",
    "member promote",
    "member promote zz",
    "member promote 12",
    "member update {new} --peer-urls={other}",
    "member update {new} --peer-urls={m1-url}",
    "member update {new}",
    "member update 12 --peer-urls={url}",
    "member update {new} --peer-urls=nowhere",
    "member list -w json --hex",
    "member remove",
    "member remove zz",
    "member remove 12",
    "member remove {new} -w json",
    "member remove {new}",
    "member add z --learner --peer-urls={third} -w json",
    "member remove {new} -w fields",
    "member list",
    "move-leader {m2}",
    "move-leader {m3} -w json",
    "move-leader {m1}",
    "move-leader {m1}",
    "move-leader 12",
    "move-leader zz",
    "move-leader",
    "move-leader {m2} -w table",
    "endpoint health --cluster -w fields",
)


def member_ids(cluster: Cluster) -> list[str]:
    """In the order of `cluster.members`."""
    done = etcdctl(f"--endpoints={','.join(cluster.endpoints)}", "member", "list")
    by_name = {line.split(", ")[2]: line.split(", ")[0] for line in done.stdout.splitlines()}
    return [by_name[member.name] for member in cluster.members]


def run(client: str, cluster: Cluster) -> list[tuple[str, int, str, str]]:
    """The script's outcomes, ids and addresses replaced by names."""
    cluster.wait_open_to_changes()
    ids = member_ids(cluster)
    endpoints = f"--endpoints={','.join(cluster.endpoints)}"
    etcdctl(endpoints, "move-leader", ids[0])
    names = {f"m{n + 1}": one for n, one in enumerate(ids)}
    values = {
        **names,
        "m1-url": cluster.members[0].peer_url,
        **{name: f"http://127.0.0.1:{free_port()}" for name in UNUSED},
        "new": "fffffffffffffff1",  # nobody's
    }
    outcomes = []
    for line in SCRIPT:
        done = etcdctl(endpoints, *line.format(**values).split(), client=client)
        if "--learner" in line and done.returncode == 0:
            values["new"] = new_id(cluster, set(ids))
        stdout, stderr = (normal(text, cluster, values) for text in (done.stdout, done.stderr))
        outcomes.append((line, done.returncode, stdout, stderr))
    return outcomes


def new_id(cluster: Cluster, known: set[str]) -> str:
    done = etcdctl(f"--endpoints={cluster.endpoints[0]}", "member", "list")
    return next(
        i for i in (line.split(", ")[0] for line in done.stdout.splitlines()) if i not in known
    )


def normal(text: str, cluster: Cluster, values: dict[str, str]) -> str:
    text = re.sub(
        r'"(cluster_id|ClusterID|member_id|MemberID|raft_term|RaftTerm)" ?: ?"?\w+"?', r"\1", text
    )
    for number, member in enumerate(cluster.members, 1):
        text = text.replace(member.peer_url, f"<peer{number}>")
        text = text.replace(member.client_url, f"<client{number}>")
        text = text.replace(member.target, f"<client{number}>")
    for name in UNUSED:
        text = text.replace(values[name], f"<{name}>")
    for name in ("m1", "m2", "m3", "new"):
        text = re.sub(rf"\b0*{values[name]}\b", f"<{name}>", text)
        text = re.sub(rf"\b{int(values[name], 16)}\b", f"<{name}>", text)
    text = re.sub(r"in cluster +[0-9a-f]+|(to|from) cluster +[0-9a-f]+", "cluster <id>", text)
    text = re.sub(r'"Took" : \S+', "took", text)
    text = "".join(line for line in text.splitlines(True) if "retry_interceptor" not in line)
    # Members stand by their ids, which are made of the ports.
    if "ETCD_INITIAL_CLUSTER=" in text:
        parts = re.search(r'ETCD_INITIAL_CLUSTER="([^"]*)"', text)
        assert parts is not None
        text = text.replace(parts[1], ",".join(sorted(parts[1].split(","))))
    if '"members":[' in text:
        head, _, members = text.partition('"members":[')
        text = head + "".join(sorted(re.split(r"(?<=\}),|\]\}", members)))
    # Widths follow the ids.
    return "\n".join(sorted(re.sub(r" +|[-+]{3,}", " ", line) for line in text.splitlines()))


@pytest.mark.extended
def test_member_commands_match_stock() -> None:
    with start_cluster(["stock3.5"] * 3) as stock, start_cluster(["kvorum3.5"] * 3) as ours:
        expected = run("stock3.5", stock)
        for client in ("kvorum", "stock3.5"):
            for got, wanted in zip(run(client, ours), expected, strict=True):
                assert got == wanted


@pytest.mark.parametrize(
    ("kinds", "joiner"),
    [
        extended(["kvorum"] * 3, "kvorum"),
        (["stock3.5", "stock3.5", "kvorum3.5"], "kvorum3.5"),
        extended(["kvorum3.5", "kvorum3.5", "stock3.5"], "stock3.5"),
        (["stock3.4", "stock3.4", "kvorum3.4"], "kvorum3.4"),
        (["kvorum3.4", "kvorum3.4", "stock3.4"], "stock3.4"),
        extended(["stock3.6", "stock3.6", "kvorum"], "kvorum"),
        extended(["kvorum", "kvorum", "stock3.6"], "stock3.6"),
    ],
)
def test_learner_is_added_promoted_and_removed(kinds: list[str], joiner: str) -> None:
    with start_cluster(kinds) as cluster:
        cluster.wait_open_to_changes()
        endpoints = f"--endpoints={','.join(cluster.endpoints)}"
        assert etcdctl(endpoints, "put", "before", "v").returncode == 0
        index = cluster.add_server(joiner, state="existing")
        member = cluster.members[index]
        urls = f"--peer-urls={member.peer_url}"
        added = etcdctl(endpoints, "member", "add", member.name, "--learner", urls)
        assert added.returncode == 0, added.stderr
        member_id = added.stdout.split()[1]
        cluster.start(index)

        own = f"--endpoints={member.client_url}"
        wait_until(
            lambda: "v" in etcdctl(own, "get", "before", "--consistency=s").stdout,
            "the learner does not catch up",
        )
        check_learner_refuses(member)

        for endpoint in cluster.endpoints[:3]:  # whoever is asked, the leader decides
            done = etcdctl(f"--endpoints={endpoint}", "member", "promote", "12")
            assert "etcdserver: member not found" in done.stderr
        promote = ("member", "promote", member_id)
        wait_until(
            lambda: etcdctl(endpoints, *promote).returncode == 0, "the learner is not promoted"
        )
        assert "can only promote a learner member" in etcdctl(endpoints, *promote).stderr
        cluster.wait_healthy(index)
        assert etcdctl(own, "put", "after", "v").returncode == 0
        cluster.wait_equal_hashes()

        wait_removed(cluster, index, member_id)


def test_update_of_a_learner_keeps_it_a_learner_on_an_old_stock_member() -> None:
    """Before 3.5.31 and 3.6.12, stock takes the role from the update too."""
    flags = ["--strict-reconfig-check=false"]
    with start_cluster(["kvorum", "stock3.5.1"], flags=flags) as cluster:
        ours, theirs = (f"--endpoints={endpoint}" for endpoint in cluster.endpoints)
        first, second = (f"--peer-urls=http://127.0.0.1:{free_port()}" for _ in range(2))
        member_id = etcdctl(ours, "member", "add", "new", "--learner", first).stdout.split()[1]
        assert etcdctl(ours, "member", "update", member_id, second).returncode == 0
        assert etcdctl(theirs, "put", "applied", "v").returncode == 0
        for endpoint in (ours, theirs):
            rows = etcdctl(endpoint, "member", "list").stdout.splitlines()
            (row,) = (row for row in rows if second.partition("=")[2] in row)
            assert row.endswith("true"), endpoint


def check_learner_refuses(member: Server) -> None:
    """By the call itself: clients try again what members before 3.6 call unavailable."""
    with Calls(member.target) as calls:
        for call, request in (
            (calls.range_call, rpc.RangeRequest(key=b"before")),
            (calls.put_call, rpc.PutRequest(key=b"a")),
            (calls.grant_call, rpc.LeaseGrantRequest(TTL=60)),
            (calls.hash_kv_call, rpc.HashKVRequest()),
        ):
            with pytest.raises(grpc.RpcError) as refused:
                call(request, timeout=CALL_S)
            assert refused.value.details() == "etcdserver: rpc not supported for learner"


def wait_removed(cluster: Cluster, index: int, member_id: str) -> None:
    """Remove a member; it stops, says why, and cannot be started again."""
    others = [url for n, url in enumerate(cluster.endpoints) if n != index]
    endpoints = f"--endpoints={','.join(others)}"
    cluster.wait_open_to_changes()
    wait_until(
        lambda: etcdctl(endpoints, "member", "remove", member_id).returncode == 0,
        "the member is not removed",
    )
    member = cluster.members[index]
    assert member.wait_exit(HEALTHY_S) == 0
    assert "the member has been permanently removed from the cluster" in member.log_text()
    if not is_kvorum(cluster.kinds[index]):
        return  # stock's words differ by version; started again, 3.6 ends with 0 or 1, as it comes
    for _ in range(2):
        log = member.log_text()
        assert '"msg":"server error"' in log
        assert "the member has been permanently removed from the cluster" in log
        assert "data-dir used by this member must be removed" in log
        member.log_path.unlink()
        member.start()
        assert member.wait_exit(HEALTHY_S) == 0


def test_leader_removal_elects_new_leader() -> None:
    with start_cluster(["kvorum", "kvorum", "kvorum"]) as cluster:
        cluster.wait_open_to_changes()
        leader = cluster.wait_leader()
        member_id = member_ids(cluster)[leader]
        own = f"--endpoints={cluster.endpoints[leader]}"
        assert etcdctl(own, "member", "remove", member_id).returncode == 0
        assert cluster.members[leader].wait_exit(HEALTHY_S) == 0
        assert cluster.wait_leader(other_than=leader) != leader
        rest = [url for n, url in enumerate(cluster.endpoints) if n != leader]
        assert etcdctl(f"--endpoints={','.join(rest)}", "put", "a", "b").returncode == 0
