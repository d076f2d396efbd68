"""What `kvorum deploy` prints is read by the tools that it is for.

That the units run is shown in tests/runbook/test_deployment.py, that the alerts fire in
tests/unit/ops/deploy/.
"""

import json
import os
import re
import shutil
import sys
import tomllib
import zipfile
from pathlib import Path
from shutil import which

import pytest
import yaml

from kvorum.cli.kvorum.program import run
from kvorum.cli.kvorum.root import DEPLOY
from tests.support.programs import run_program

DIRECTORY = Path(__file__).parents[5] / "deploy"
UNITS = [name for name in DEPLOY.names if name.endswith((".service", ".timer"))]
STORE_FLAG = "--store=s3://backups/etcd"


def printed(capfd: pytest.CaptureFixture[str], *words: str) -> str:
    assert run(["deploy", *words]) == 0
    return capfd.readouterr().out


def refused(capfd: pytest.CaptureFixture[str], code: int, *words: str) -> str:
    assert run(["deploy", *words]) == code
    return capfd.readouterr().err


def test_deploy_directory_matches_generated_files(capfd: pytest.CaptureFixture[str]) -> None:
    assert {path.name for path in DIRECTORY.iterdir()} == {"README.md", "chart", *DEPLOY.names}
    for name in DEPLOY.names:
        flags = [STORE_FLAG] if name == "kvorum-backup.yaml" else []
        text = printed(capfd, name, *flags)
        assert text == (DIRECTORY / name).read_text(), "deploy/README.md tells how"


def test_units_survive_a_system_call_that_an_old_systemd_does_not_list(
    capfd: pytest.CaptureFixture[str],
) -> None:
    for name in UNITS:
        lines = printed(capfd, name).splitlines()
        assert ("SystemCallErrorNumber=EPERM" in lines) == name.endswith(".service")


def test_output_without_members_is_marked_as_example(
    capfd: pytest.CaptureFixture[str],
) -> None:
    for name, missing in (
        ("etcd.service", "NAME=ADDRESS"),
        ("kvorum-backup.service", "--endpoints"),
    ):
        assert run(["deploy", name]) == 0
        reported = capfd.readouterr().err
        assert reported.startswith("Note: this is an example. Specify ")
        assert missing in reported
    assert run(["deploy", "etcd.service", "m1=10.0.0.1"]) == 0
    assert capfd.readouterr().err == ""


@pytest.mark.integration
def test_systemd_accepts_the_units(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    analyze = which("systemd-analyze")
    if analyze is None:
        pytest.skip("no systemd-analyze")
    for program in ("etcd", "kvorum"):
        (tmp_path / program).symlink_to("/bin/true")
    for unit in UNITS:
        (tmp_path / unit).write_text(printed(capfd, unit).replace("/opt/kvorum/bin", str(tmp_path)))
    done = run_program(analyze, "verify", "--man=no", *(str(tmp_path / unit) for unit in UNITS))
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    "words",
    [
        ("etcd.yaml",),
        ("etcd.yaml", "n1=10.0.0.1", "--insecure"),
        ("kvorum-backup.yaml", "--node=node1"),
        ("kvorum-backup.yaml", "--store=s3://backups/etcd", "--endpoints=http://127.0.0.1:2379"),
        ("kvorum-defrag.yaml",),
    ],
    ids=" ".join,
)
@pytest.mark.integration
def test_manifests_match_kubernetes_schema(
    words: tuple[str, ...], capfd: pytest.CaptureFixture[str]
) -> None:
    schema = pytest.importorskip("kubernetes_validate", reason="no kubernetes-validate")
    document = yaml.safe_load(printed(capfd, *words))
    version = schema.latest_version()
    schema.validate(document, version, strict=True)
    document["spec"]["no such field"] = 1
    with pytest.raises(schema.ValidationError):
        schema.validate(document, version, strict=True)


@pytest.mark.integration
def test_containerfile_passes_hadolint(
    capfd: pytest.CaptureFixture[str],
) -> None:
    hadolint = which("hadolint", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    if hadolint is None:
        pytest.skip("no hadolint")
    text = printed(
        capfd, "Containerfile", "--base=python:3.15-bookworm", "--extras=backup-s3,backup-sftp"
    )
    assert "openssh-client" in text
    assert text.count("FROM python:3.15-bookworm") == 2
    for one in (text, printed(capfd, "Containerfile")):
        done = run_program(hadolint, "--no-color", "-", input=one)
        assert (done.returncode, done.stdout) == (0, "")


@pytest.mark.extended
def test_containerfile_sources_build_a_wheel(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """Its steps but for the image: a build would have to fetch one."""
    text = printed(capfd, "Containerfile", "--extras=backup")
    source = tmp_path / "kvorum"
    for *names, target in map(str.split, re.findall(r"^COPY (?!--)(.*)", text, re.M)):
        directory = tmp_path / target.lstrip("/")
        directory.mkdir(parents=True, exist_ok=True)
        for path in (DIRECTORY.parent / name for name in names):
            if path.is_dir():
                ignored = shutil.ignore_patterns("__pycache__")
                shutil.copytree(path, directory, ignore=ignored, dirs_exist_ok=True)
            else:
                shutil.copy(path, directory)
    hook = tomllib.loads((source / "pyproject.toml").read_text())["tool"]["hatch"]["build"]
    assert (source / hook["targets"]["wheel"]["hooks"]["custom"]["path"]).exists()
    assert "ARG COMPILED=true" in text
    command = [sys.executable, "-m", "pip", "wheel", "--no-deps", f"--wheel-dir={tmp_path}"]
    done = run_program(*command, str(source))
    if "No matching distribution found for hatchling" in done.stderr:
        pytest.skip("no package index can be reached")
    assert done.returncode == 0, done.stderr
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as file:
        names = file.namelist()
        (scripts,) = (name for name in names if name.endswith("entry_points.txt"))
        assert b"etcd = kvorum.cli.etcd:main" in file.read(scripts)
    assert "kvorum/ops/deploy/alerts.yaml" in names


def test_backup_service_mounts_only_needed_files(capfd: pytest.CaptureFixture[str]) -> None:
    def paths(*words: str) -> list[str]:
        job = yaml.safe_load(printed(capfd, "kvorum-backup.yaml", *words))
        pod = job["spec"]["template"]["spec"]
        return [one["hostPath"]["path"] for one in pod["volumes"] if "hostPath" in one]

    pki = "/etc/kubernetes/pki"
    client = f"{pki}/apiserver-etcd-client"
    certificates = [f"{pki}/etcd/ca.crt", f"{client}.crt", f"{client}.key"]
    assert paths("--node=node1") == [*certificates, "/var/lib/kvorum-backup"]
    assert paths("--store=s3://backups/etcd") == certificates
    assert paths("--store=/a", "--node=node1", "--endpoints=http://127.0.0.1:2379") == ["/a"]


@pytest.mark.parametrize(
    ("words", "is_refused"),
    [
        ((), True),
        (("--store=file:///backups",), True),
        (("--store=s3://backups/etcd", "--", "--secondary-store", "/backups"), True),
        (("--store=s3://backups/etcd", "--", "--store=/backups"), True),
        (("--store=s3://backups/etcd", "--", "--work-dir=/var/tmp"), False),
        (("--", "--store=s3://backups/etcd"), False),
        (("--node=10",), False),
    ],
    ids=str,
)
def test_backup_service_keeps_backups_in_one_place_or_is_refused(
    words: tuple[str, ...], is_refused: bool, capfd: pytest.CaptureFixture[str]
) -> None:
    if is_refused:
        assert "--node=NAME" in refused(capfd, 2, "kvorum-backup.yaml", *words)
        return
    text = printed(capfd, "kvorum-backup.yaml", *words)
    pod = yaml.safe_load(text)["spec"]["template"]["spec"]
    field = {"key": "metadata.name", "operator": "In", "values": ["10"]}
    assert (str(field) in str(pod.get("affinity"))) == ("--node=10" in words)


@pytest.mark.parametrize("unit", ["kvorum-backup.service", "kvorum-defrag.service"])
def test_job_unit_stops_before_the_member(unit: str, capfd: pytest.CaptureFixture[str]) -> None:
    (line,) = (line for line in printed(capfd, unit).splitlines() if "etcd.service" in line)
    assert line.startswith("After=")  # only an order: no member need run on its machine


def test_output_file_is_overwritten_only_on_request(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    words = ["etcd.service", "m1=10.0.0.1", f"--file={tmp_path}"]
    path = tmp_path / "etcd.service"
    assert str(path) in printed(capfd, *words)
    assert "--name=m1 " in path.read_text()
    printed(capfd, *words)  # again, as it is there
    other = ["etcd.service", "m2=10.0.0.2", f"--file={path}"]
    assert "--overwrite replaces it" in refused(capfd, 3, *other)
    assert "--name=m1 " in path.read_text()
    reported = json.loads(printed(capfd, *other, "--overwrite", "--output=json"))
    assert reported["file"] == str(path)
    assert reported["text"] == path.read_text()
    assert "--name=m2 " in reported["text"]


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["etcd.service", "m1"], "expected NAME=ADDRESS"),
        (["etcd.service", "m1=http://10.0.0.1"], "expected NAME=ADDRESS"),
        (["etcd.service", "m1=10.0.0.1", "--name=m2"], "--name must be one of m1"),
        (["etcd.service", "--file=/tmp"], "specify the initial members"),
        (["etcd.service", "--output=xml"], "--output must be one of"),
        (["kvorum-backup.service", "--file=/tmp"], "specify the members' client URLs"),
        (["kvorum-backup.yaml", "--schedule=* * *"], "five fields"),
        (["kvorum-defrag.yaml", "--defrag-rule=dbSize >"], "rule"),
        (["kvorum-backup.yaml", "--node=Node 1"], "is not the name of a node"),
        (["kvorum-defrag.yaml", "dbSize"], "go after --"),
        (["etcd.service", "--", "--max-wal=3"], "not defined: -max-wal"),
        (["etcd.yaml", "--", "--election-timeout=5"], "election-timeout"),
        (["kvorum-backup.yaml", "--", "--kep=3"], "unknown flag: --kep"),
        (["alerts.yaml", "--file=/no/such/file"], "no such directory: /no/such"),
        (["kvorum-defrag.yaml", "--schedule=0 0 L * *"], "Kubernetes does not support 'L'"),
        (["kvorum-backup.yaml", "--node=n", "--", "--once"], "takes no --once"),
        (
            ["kvorum-backup.yaml", "--node=n", "--", "--listen-status-url=http://a:b"],
            "needs a port",
        ),
        (["kvorum-backup.yaml", "--store=backups"], "--store needs an absolute path"),
        (["etcd.service", "--", "--wal-dir", "wal"], "--wal-dir needs an absolute path"),
        (["etcd.service", "--data-dir=/var/lib/a:b"], "cannot name the path"),
        (["etcd.service", "--user=etcd\nUser=root"], "is not a valid user name"),
        (["kvorum-defrag.timer", "--on-calendar=daily\nUnit=other.service"], "one line"),
        (["nothing.yaml"], "unknown command"),
    ],
    ids=str,
)
def test_invalid_usage_is_reported(
    words: list[str], reason: str, capfd: pytest.CaptureFixture[str]
) -> None:
    assert reason in refused(capfd, 2, *words)


@pytest.mark.parametrize(
    ("words", "has_gates", "warns"),
    [
        ((), True, False),
        (("--", "--emulated-version=3.5"), False, False),
        (("--image=registry.example:5000/kvorum/etcd:3.5.26-1",), False, False),
        (("--image=registry.example/kvorum",), True, True),
        (("--image=registry.example/kvorum:3.6.16-0",), True, True),
        (("--image=registry.example/etcd:3.6.16-0", "--", "--emulated-version=3.5"), False, True),
    ],
)
def test_pod_follows_the_image_tag_and_warns_of_a_name_that_kubeadm_rejects(
    words: tuple[str, ...], has_gates: bool, warns: bool, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(["deploy", "etcd.yaml", "n1=10.0.0.1", *words]) == 0
    output = capfd.readouterr()
    assert ("--feature-gates" in output.out) == has_gates
    assert ("`kubeadm upgrade` needs" in output.err) == warns
