"""Today's code takes over a rolling restart from the journal of a release that was killed."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import yaml

from tests.support.background import Run, background_runs
from tests.support.cluster import Cluster
from tests.support.ops_cli import STATE
from tests.support.releases import RELEASES, Release
from tests.support.runbook.endpoints import at
from tests.support.runbook.local_upgrade import local_cluster, upgrade
from tests.support.waiting import wait_until

pytestmark = pytest.mark.parametrize(
    "release",
    [release for release in RELEASES if release.has_journal],
    ids=lambda release: release.commit[:7],
    indirect=True,
)
Begin = Callable[..., Run]
RESUMED = "after an interrupted run"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with local_cluster(["kvorum3.5"]) as started:
        yield started


@pytest.fixture
def begin(tmp_path: Path) -> Iterator[Begin]:
    with background_runs(tmp_path) as begin:
        yield begin


def journal_of(cluster: Cluster) -> Path:
    name = f"kvorum-journal-{cluster.status(0).header.cluster_id:x}.json"
    return Path(STATE["XDG_STATE_HOME"], "kvorum", "journals", name)


def hanging_binary(directory: Path) -> Path:
    path = directory / "etcd"
    path.write_text(
        '#!/bin/sh\n[ "$1" = --version ] && echo "Git SHA: kvorum" && exit\nexec sleep 300\n'
    )
    path.chmod(0o755)
    return path


@pytest.mark.parametrize("to", ["3.6", pytest.param("3.5", marks=pytest.mark.extended)])
def test_journal_of_a_pod_resumes_or_rolls_back(
    release: Release, to: str, cluster: Cluster, begin: Begin, tmp_path: Path
) -> None:
    (member,), journal, manifest = cluster.members, journal_of(cluster), tmp_path / "etcd.yaml"
    container = {"image": "kvorum", "command": ["etcd", *member.flags()]}
    old = "# A rewrite loses this line.\n" + yaml.safe_dump({"spec": {"containers": [container]}})
    manifest.write_text(old)
    flags, no_crictl = ["--local", f"--manifest={manifest}"], {"PATH": str(tmp_path)}
    run = begin(*upgrade(cluster, "3.6"), *flags, env=no_crictl | release.variables)
    wait_until(lambda: manifest.read_text() != old, lambda: run.text)
    run.kill()
    if to == "3.5":
        cluster.stop(0)

    run = begin(*upgrade(cluster, to), *flags, env=no_crictl)
    assert run.wait_for_output(RESUMED), run.text
    wait_until(lambda: (manifest.read_text() == old) == (to == "3.5"), lambda: run.text)
    (container,) = yaml.safe_load(manifest.read_text())["spec"]["containers"]
    member.extra_flags = container["command"][1:]
    cluster.restart(0)
    run.wait_done()
    assert cluster.status(0).version.startswith(to)
    assert not journal.exists()


@pytest.mark.extended
def test_journal_of_a_process_rolls_back(
    release: Release, cluster: Cluster, begin: Begin, tmp_path: Path
) -> None:
    journal, hanging = journal_of(cluster), hanging_binary(tmp_path)
    run = begin(*upgrade(cluster, "3.6"), "--local", f"--binary={hanging}", env=release.variables)
    wait_until(lambda: not cluster.running(), lambda: run.text)
    wait_until(lambda: '"process":' in journal.read_text(), "the journal names the new process")
    run.kill()

    run = begin(*upgrade(cluster, "3.5"), "--local")
    run.wait_done()
    assert RESUMED in run.text
    assert cluster.status(0).version.startswith("3.5")
    assert not journal.exists()


@pytest.mark.extended
def test_journal_of_a_migration_with_an_export_rolls_back(
    release: Release, begin: Begin, tmp_path: Path
) -> None:
    with local_cluster(["stock3.5"]) as cluster:
        journal, hanging = journal_of(cluster), hanging_binary(tmp_path)
        words = "migrate", at(cluster), "--local", f"--backup={tmp_path / 'backup'}"
        run = begin(*words, f"--binary={hanging}", env=release.variables)
        wait_until(lambda: not cluster.running(), lambda: run.text)
        wait_until(lambda: '"process":' in journal.read_text(), "the journal names the new process")
        run.kill()
        assert ('"export":' in journal.read_text()) == release.has_lmdb

        run = begin(*words, "--to=etcd")
        run.wait_done()
        assert RESUMED in run.text
        assert not journal.exists()
