"""Units and manifests mount the paths in their flags, and quote the user's input."""

import random
import re
from pathlib import Path
from shutil import which
from typing import Any

import pytest
import yaml

from kvorum.cli.kvorum.program import run
from tests.support.programs import run_program
from tests.support.seeds import seeds
from tests.unit.cli.kvorum.commands.test_deploy import printed

PIECES = ["a", " ", "%u", "%", "$", "$(HOME)", "${HOME}", "#", ";", "é", "*", "=", "-", "{", "&"]
UNUSUAL = ["'", '"', "\\", ":", ": ", "\n", "\t"]


def random_name(rng: random.Random) -> str:
    return "x" + "".join(rng.choices(PIECES * 3 + UNUSUAL, k=rng.randint(1, 5))) + "x"


def pod_of(text: str) -> Any:
    spec = yaml.safe_load(text)["spec"]
    spec = spec["jobTemplate"]["spec"] if "jobTemplate" in spec else spec
    return spec["template"]["spec"] if "template" in spec else spec


def mounts_of(pod: Any) -> set[str]:
    """Return the paths of the node that the container has at the same place."""
    volumes = {volume["name"]: volume for volume in pod["volumes"]}
    mounts = {mount["mountPath"]: mount["name"] for mount in pod["containers"][0]["volumeMounts"]}
    assert len(volumes) == len(mounts) == len(pod["volumes"])
    return {
        path
        for path, name in mounts.items()
        if volumes[name].get("hostPath", {}).get("path") == path
    }


@pytest.mark.integration
def test_unit_with_random_paths_is_read_back_by_systemd_or_refused(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    analyze = which("systemd-analyze")
    if analyze is None:
        pytest.skip("no systemd-analyze")
    programs, unit = tmp_path / "my $bin%u", tmp_path / "etcd.service"
    programs.mkdir()
    (programs / "etcd").symlink_to("/bin/true")
    for seed in seeds(15):
        capfd.readouterr()  # the line that names the seed
        name = random_name(random.Random(seed))
        paths = [f"--data-dir=/var/lib/{name}", "--", f"--wal-dir=/usr/local/{name}"]
        code = run(["deploy", "etcd.service", "m%u=10.0.0.1", f"--bin={programs}", *paths])
        output = capfd.readouterr()
        if any(text in name for text in UNUSUAL):
            assert (code, output.out) == (2, ""), seed
            continue
        unit.write_text(output.out)
        done = run_program(
            analyze, "verify", "--man=no", str(unit), env={"SYSTEMD_LOG_LEVEL": "debug"}, check=True
        )
        assert re.findall(r"\tStateDirectory: (.*)", done.stdout) == [name], seed
        assert re.findall(r"\tReadWritePaths: (.*)", done.stdout) == [f"-/usr/local/{name}"]
        assert "\tDescription: etcd member m%u\n" in done.stdout


@pytest.mark.parametrize(
    "words",
    [
        ("etcd.service", "--data-dir=/var/tmp/etcd"),
        ("etcd.service", "--certificates=/tmp/pki"),
        ("kvorum-backup.service", "--", "--secondary-store", "file:///var/tmp/backups"),
    ],
    ids=" ".join,
)
def test_unit_with_a_path_in_tmp_shares_it(
    words: tuple[str, ...], capfd: pytest.CaptureFixture[str]
) -> None:
    assert "PrivateTmp=yes" in printed(capfd, words[0])
    assert "PrivateTmp" not in printed(capfd, *words)


@pytest.mark.slow
def test_pod_with_random_paths_mounts_them_and_passes_them_on(
    capfd: pytest.CaptureFixture[str],
) -> None:
    for seed in seeds(15):
        capfd.readouterr()  # the line that names the seed
        rng = random.Random(seed)
        first, second = f"/mnt/1{random_name(rng)}", f"/mnt/2{random_name(rng)}"
        for words in (
            ("etcd.yaml", f"--data-dir={first}", "--", "--wal-dir", second),
            ("etcd.yaml", "--", f"--trusted-ca-file={first}", "--wal-dir", second),
            (
                "kvorum-backup.yaml",
                "--node=n",
                f"--store=file://{first}",
                "--",
                "--secondary-store",
                second,
            ),
        ):
            pod = pod_of(printed(capfd, *words))
            assert mounts_of(pod) >= {first, second}, seed
            # As the kubelet expands it, if every variable is set and empty.
            word = pod["containers"][0]["command"]
            assert second in [re.sub(r"\$(\$)|\$\(\w+\)", r"\1", text) for text in word]


def test_pod_with_tls_takes_flags(capfd: pytest.CaptureFixture[str]) -> None:
    flag = "--quota-backend-bytes=8589934592"
    pod = pod_of(printed(capfd, "etcd.yaml", "n1=10.0.0.1", "--", flag))
    assert flag in pod["containers"][0]["command"]
    assert mounts_of(pod) == {"/var/lib/etcd", "/etc/kubernetes/pki/etcd"}


def test_cron_job_cannot_hang_for_ever(capfd: pytest.CaptureFixture[str]) -> None:
    spec = yaml.safe_load(printed(capfd, "kvorum-defrag.yaml", "--schedule=30 3 * * 7"))["spec"]
    assert spec["schedule"] == "30 3 * * 0"
    assert spec["jobTemplate"]["spec"]["activeDeadlineSeconds"] < 6 * 3600


def test_backup_service_reaches_a_remote_second_store(capfd: pytest.CaptureFixture[str]) -> None:
    words = ["--node=n", "--", "--secondary-store=s3://backups/etcd"]
    pod = pod_of(printed(capfd, "kvorum-backup.yaml", *words))
    assert pod["dnsPolicy"] == "ClusterFirstWithHostNet"
    assert pod["containers"][0]["envFrom"][0]["secretRef"]["name"] == "kvorum-backup"


def test_scheduled_defrag_keeps_history(capfd: pytest.CaptureFixture[str]) -> None:
    assert "--keep-revisions=100000" in printed(capfd, "kvorum-defrag.service")
    assert "--compaction=false" in printed(capfd, "kvorum-defrag.yaml")


def test_backup_unit_restarts_after_any_exit(capfd: pytest.CaptureFixture[str]) -> None:
    lines = printed(capfd, "kvorum-backup.service").splitlines()
    assert [line for line in lines if "Restart" in line] == ["Restart=always", "RestartSec=30s"]
