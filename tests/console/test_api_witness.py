"""Which clusters a page's witness, and the digest of its preview, accept."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from kvorum import Etcd
from kvorum.console.witness import LISTED_KEYS_MAX
from tests.console.conftest import Site
from tests.console.twins import Twin, start_twin
from tests.support.cluster import start_cluster
from tests.support.console.running import Console, start_console
from tests.support.console.tunnel import Tunnel

OTHER, REFUSED = (409, "cluster"), (409, "refused")
Clones = tuple[Twin, Twin, Tunnel, Console]


@pytest.fixture
def clones(tmp_path: Path) -> Iterator[Clones]:
    """Two copies of one data directory, and a console that leads to the first."""
    with start_twin(data_dir=tmp_path / "first") as origin:
        for number in range(12):
            origin.etcd.put(f"/app/{number:02}", "of both")
    shutil.copytree(tmp_path / "first", tmp_path / "second")
    with (
        start_twin(data_dir=tmp_path / "first") as first,
        start_twin(data_dir=tmp_path / "second") as second,
        closing(Tunnel(first.server.client_port)) as tunnel,
        start_console(f"--endpoints={tunnel.target}", "--allow-writes") as console,
    ):
        yield first, second, tunnel, console


def test_clone_gets_no_write_whose_keys_differ_from_those_shown(clones: Clones) -> None:
    first, second, tunnel, console = clones
    for twin in (first, second):  # the same names and revisions, beyond the keys that are listed
        twin.etcd.put("/app/11", twin.server.target)
        twin.etcd.put("/same", "")
    witness = console.call("witness")["witness"]
    value = console.call("value", key="/app/11")
    ranges = [{"key": "/app/11"}, {"prefix": "/app/"}]
    previews = [one | console.call("delete-preview", **one) for one in ranges]
    tunnel.lead_to(second.server.client_port)
    console.call("witness", witness=witness)  # which cannot tell them apart
    for _ in ("with the history", "without"):
        revision = second.revision
        seen = {name: value[name] for name in ("mod_revision", "digest")}
        assert console.post("put", key="/app/11", **seen, witness=witness).error == REFUSED
        for preview in previews:
            assert console.post("delete", **preview, witness=witness).error == REFUSED
        assert second.revision == revision
        second.etcd.put("/same", "")
        second.compact()


def test_witness_outlasts_writes_and_compactions_but_no_other_history(clones: Clones) -> None:
    first, second, tunnel, console = clones

    def check(twin: Twin) -> str:
        tunnel.lead_to(twin.server.client_port)
        return console.post("witness", witness=witness).lines[-1].get("error", {}).get("kind", "")

    first.etcd.put("/app/00", "of the first")
    witness = console.call("witness")["witness"]
    assert (check(first), check(second)) == ("", "cluster")  # which is behind
    second.etcd.put("/app/00", "of the second")
    for twin in (first, second):
        twin.etcd.put("/app/01", "later")
        twin.etcd.delete("/app/02")
    assert (check(first), check(second)) == ("", "cluster")
    for twin in (first, second):
        twin.compact()
    assert (check(first), check(second)) == ("", "cluster")
    second.etcd.delete_prefix("/app/")
    second.compact()
    assert check(second) == "cluster"  # nothing is left to tell
    assert console.post("put", key="/new", witness=witness).error == OTHER
    assert console.post("put", key="/new", witness="1::: zz:1:").error == (400, "invalid")
    witness = console.call("witness")["witness"]  # of no keys
    second.etcd.put("/passing", "")
    second.etcd.delete("/passing")
    second.compact()
    assert (check(second), check(first)) == ("", "cluster")


def test_compacted_witness_is_not_decided_by_the_oldest_keys_alone(clones: Clones) -> None:
    first, second, tunnel, console = clones
    first.etcd.put("/staging", "")
    second.etcd.put("/production", "")
    witness = console.call("witness")["witness"]
    for twin in (first, second):
        twin.etcd.put("/app/00", "later")
        twin.compact()
    tunnel.lead_to(second.server.client_port)
    assert console.post("put", key="/new", witness=witness).error == OTHER
    assert second.etcd.get("/new") is None
    tunnel.lead_to(first.server.client_port)
    first.etcd.delete_prefix("/app/")
    first.etcd.put("/staging", "later")
    first.compact()
    console.call("put", key="/new", witness=witness)


def test_old_keys_beyond_those_of_the_witness_cause_no_refusal(clones: Clones) -> None:
    first, _, _, console = clones
    for number in range(LISTED_KEYS_MAX):
        first.etcd.put(f"/many/{number:03}", "")
    witness = console.call("witness")["witness"]
    first.etcd.delete_prefix("/app/")
    first.compact()
    console.call("put", key="/new", witness=witness)


@pytest.mark.extended
def test_space_is_measured_again_in_a_twin(clones: Clones) -> None:
    first, second, tunnel, console = clones
    first.etcd.put("/only-first", "")
    assert console.call("space", reuse=True)["usage"]["keys"] == 13
    tunnel.lead_to(second.server.client_port)
    assert console.call("space", reuse=True)["usage"]["keys"] == 12


def test_restart_election_and_load_balancer_cause_no_refusal() -> None:
    with (
        start_cluster(["kvorum", "stock3.6", "stock3.6"]) as cluster,
        Etcd(cluster.endpoints, timeout_s=60) as etcd,
        closing(Tunnel(cluster.members[0].client_port)) as tunnel,
        start_console(
            f"--endpoints={tunnel.target}", "--allow-writes", "--command-timeout=60s"
        ) as console,
    ):
        etcd.put("/app/key", "shown")
        witness = console.call("witness")["witness"]
        preview = console.call("delete-preview", prefix="/app/")
        cluster.move_leader(1)
        cluster.kill(0)
        cluster.restart(0)
        cluster.move_leader(2)
        for index, member in enumerate(cluster.members):
            tunnel.lead_to(member.client_port)
            console.call("put", key=f"/through/{index}", witness=witness)
        console.call("delete", prefix="/app/", **preview, witness=witness)
        assert not etcd.get_prefix("/app/")


def test_deletion_survives_an_expiry_and_its_repeat_gets_the_first_result(site: Site) -> None:
    for name in "abc":
        site.etcd.put(f"/expiring/{name}", "")
    seen = site.root.call("delete-preview", prefix="/expiring/")
    site.etcd.delete("/expiring/a")
    done = site.root.call("delete", prefix="/expiring/", **seen, must_exist=True, attempt="one")
    assert not site.etcd.get_prefix("/expiring/")
    again = site.root.call("delete", prefix="/expiring/", **seen, must_exist=True, attempt="one")
    other = site.root.post("delete", prefix="/expiring/", **seen, must_exist=True, attempt="two")
    assert (again, other.error) == (done, REFUSED)


def test_limited_user_has_a_witness_of_readable_keys(site: Site) -> None:
    witness = site.alice.call("witness")["witness"]
    site.alice.call("witness", witness=witness)
    assert b"/team/a/config".hex() in witness
    assert b"/registry".hex() not in witness
