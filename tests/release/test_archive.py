"""The archive of `make bundle`, on glibc 2.28 without Python, as an unprivileged user."""

import json
import os
import re
import shutil
import subprocess
from contextlib import ExitStack, closing

import pytest
from tools.gen_notices import BUNDLED, COMPLETE

from kvorum.cli.etcd.proxy_commands import ROOT as ETCD
from kvorum.cli.etcdctl.root import ROOT as ETCDCTL
from kvorum.cli.etcdutl.root import ROOT as ETCDUTL
from kvorum.cli.kvorum.root import ROOT as KVORUM
from kvorum.cli.shared.cobra import find
from kvorum.cli.shared.helptext import help_of
from tests.support.network.namespace import Namespace, why_not
from tests.support.programs import run_program, run_python
from tests.support.release.containers import NOBODY, Container, minimal_root, require_archive
from tests.support.stock import require_stock_36

pytestmark = pytest.mark.extended

HOME = "/home/an operator"
HOSTILE = {
    "PYTHONHOME": "/nowhere",
    "PYTHONPATH": HOME,
    "PYTHONUSERBASE": HOME,
    "PYTHONMALLOC": "unknown",
    "PYTHONINSPECT": "1",
}
"""Each of these would break a command or one of its worker processes."""


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    directory = tmp_path_factory.mktemp("unpacked")
    subprocess.run(
        ["tar", "-xf", require_archive(), "--strip-components=1"], cwd=directory, check=True
    )
    return directory


def test_archive_is_small_and_has_its_checksum():
    archive = require_archive()
    assert archive.stat().st_size <= 60e6
    line = subprocess.check_output(["sha256sum", archive.name], cwd=archive.parent, text=True)
    assert line in archive.with_name("SHA256SUMS").read_text()


def test_elf_files_need_glibc_2_28_at_most_and_no_path_of_the_build(unpacked):
    files = [path for path in unpacked.rglob("*") if path.is_file()]
    elves = [path for path in files if path.read_bytes().startswith(b"\x7fELF")]
    assert any("__mypyc" in path.name for path in elves)
    for path in elves:
        text = subprocess.check_output(["readelf", "--wide", "-dV", path], text=True)
        needed = re.findall(r"Name: GLIBC_(\S+)", text)
        assert all(re.fullmatch(r"2\.(\d|1\d|2[0-8])(\.\d+)?", one) for one in needed), path
        for search in re.findall(r"\((?:RUN|R)PATH\).*\[(.+)\]", text):
            assert all(one.startswith("$ORIGIN") for one in search.split(":")), path


def test_each_component_is_listed_with_its_license(unpacked):
    _, *rows = (unpacked / "COMPONENTS.txt").read_text().splitlines()
    names = {row.split()[0] for row in rows}
    assert names >= {"kvorum", "python", "openssl", "zstd", "uvloop", "s3fs", "starlette"}
    assert sum(" wheel " in row for row in rows) == len([*unpacked.rglob("*.dist-info")])
    texts = {path.parent.name for path in unpacked.glob("licenses/*/*")}
    assert names <= texts
    assert len([*unpacked.glob("licenses/aiohttp/**/vendor/llhttp/LICENSE")]) == 1
    notices = (unpacked / "licenses/BUNDLED.txt").read_text()
    (python,) = unpacked.glob("lib/python*")
    for text in ("libuv", "HACL*", "qsbr.c", "Version 3, 29 June 2007", f"=={python.name[6:]}\n"):
        assert text in notices
    for wheel in unpacked.rglob("*.dist-info/WHEEL"):
        name = wheel.parent.name.partition("-")[0].replace("_", "-")
        is_pure = "none-any" in wheel.read_text()
        assert is_pure or name in {*BUNDLED, *COMPLETE}, "see tools/gen_notices.py"


def test_no_library_is_left_that_nothing_loads(unpacked):
    libraries = {path.name.partition(".")[0] for path in unpacked.glob("lib/*.so*")}
    python = {"libcrypto", "libexpat", "libffi", "libmpdec", "libssl", "libuuid", "libz", "libzstd"}
    assert libraries == {*python, "libgcc_s", "libstdc++"}


def test_member_loads_no_docstring_annotation_or_unused_library(unpacked):
    program = """
import sys, kvorum.cli.etcd.main, kvorum.tls.contexts, kvorum.tls.pem as pem
print(repr(pem.__doc__), pem.read_chain.__annotations__)
print(*(name for name in sys.modules if name.endswith((".python_message", ".ssh", "_zstd"))))
"""
    shown = subprocess.check_output([unpacked / "libexec/python3", "-c", program], text=True)
    assert shown == "'' {}\n\n"


@pytest.mark.parametrize("root", [ETCD, ETCDCTL, ETCDUTL, KVORUM], ids=lambda root: root.name)
def test_each_help_is_that_of_the_source(root, unpacked, monkeypatch):
    def paths(command, *path):
        yield from [path] if path or root is not ETCD else []
        for name in getattr(command, "names", ()):
            yield from paths(command.child(name), *path, name)

    monkeypatch.setenv("COLUMNS", "80")
    for path in paths(root):
        shown = subprocess.check_output([unpacked / root.name, *path, "--help"], text=True)
        assert shown == help_of(root, find(root, path))


def test_help_of_the_server_is_that_of_the_source(unpacked):
    shown = run_program(unpacked / "etcd", "--help", check=True)
    wanted = run_python("-m", "kvorum.cli.etcd", "--help", check=True)
    assert (shown.stdout, shown.stderr) == (wanted.stdout, wanted.stderr)


def test_bin_shadows_no_other_command(unpacked):
    assert sorted(os.listdir(unpacked / "bin")) == ["etcd", "etcdctl", "etcdutl", "kvorum"]


def test_every_module_has_bytecode(unpacked):
    sources = {path.parent / path.stem for path in unpacked.rglob("*.py")}
    cached = {path.parents[1] / path.stem.rpartition(".")[0] for path in unpacked.rglob("*.pyc")}
    assert sources == cached


@pytest.fixture
def node(tmp_path):
    """A machine whose user has unpacked the archive, and linked its commands into `~/bin`."""
    archive = require_archive()
    if reason := why_not():
        pytest.skip(reason)
    root, home = minimal_root(tmp_path / "root"), tmp_path / "home"
    shutil.copy(archive, root)
    shutil.copy(require_stock_36().etcd, root / "stock-etcd")
    for name in ("home", "tmp"):
        (tmp_path / name).mkdir()
        os.chown(tmp_path / name, NOBODY, NOBODY)
    (tmp_path / "log").touch()
    os.chown(tmp_path / "log", NOBODY, NOBODY)
    (home / "json.py").write_text("raise SystemExit('imported from the machine')")
    with closing(Namespace()) as network, ExitStack() as stack:
        container = Container(
            root,
            ["sh", "-c", "while :; do sleep 1000 & wait; done"],
            enter=network.command(),
            env={"PATH": f"{HOME}/bin:/bin", "HOME": HOME} | HOSTILE,
            mounts={HOME: home, "/tmp": tmp_path / "tmp"},
            log=tmp_path / "log",
            user=NOBODY,
            directory=HOME,
        )

        def start(*words):
            with container.log.open("ab") as log:
                process = subprocess.Popen(container.command(*words), stdout=log, stderr=log)
            stack.enter_context(process)

        container.start = start
        with closing(container):
            container.run("tar", "-xzf", f"/{archive.name}")
            links = "mkdir bin && cd bin && ln -s ../kvorum-*/etcd* ../kvorum-*/kvorum ."
            container.run("sh", "-c", links)
            yield container


def test_extension_modules_and_extras_load(node):
    program = """
import importlib, pathlib, sys
for base in map(pathlib.Path, sys.path[-2:]):
    for path in base.rglob("*.so"):
        if path.name.count(".") == 2 and path.parent.suffix != ".libs":
            importlib.import_module(str(path.relative_to(base)).split(".")[0].replace("/", "."))
import botocore.session, kvorum.console.server, paramiko, s3fs
session = botocore.session.get_session()
for service in ("s3", "sts", "sso"):
    session.get_service_model(service)
print(sys.modules["kvorum.raft.core"].__file__)
"""
    python = 'exec kvorum-*/libexec/python3 -c "$0"'
    assert node.run("sh", "-c", python, program).endswith(".so\n")


def test_cluster_with_mtls_backup_restore_and_console(node):
    node.start("kvorum", "local-cluster", "--tls", "--dir=cluster")
    files = ["--cacert=cluster/pki/ca.crt", "--cert=cluster/pki/root.crt"]
    files += ["--key=cluster/pki/root.key", "--endpoints=https://127.0.0.1:2379"]
    node.wait_for("etcdctl", *files, "endpoint", "health", "--cluster")
    assert len(node.run("etcdctl", *files, "member", "list").splitlines()) == 3
    node.run("etcdctl", *files, "put", "key", "value")
    node.run("etcdctl", *files, "defrag")
    node.run("mkdir", "backups")
    node.run("kvorum", "backup", *files, "--once", "--store=backups")

    node.run("kvorum", "restore", "--store=backups", "--data-dir=restored")
    urls = [f"--{kind}-client-urls=http://127.0.0.1:4001" for kind in ("listen", "advertise")]
    node.start("etcd", "--data-dir=restored", *urls, "--listen-peer-urls=http://127.0.0.1:4002")
    node.wait_for("etcdctl", "--endpoints=127.0.0.1:4001", "endpoint", "health")
    assert node.run("etcdctl", "--endpoints=127.0.0.1:4001", "get", "key") == "key\nvalue\n"

    node.start("kvorum", "console", *files, "--listen=127.0.0.1:8080")
    node.wait_for("wget", "-qO-", "http://127.0.0.1:8080/")
    assert "Traceback" not in node.log.read_text()


def test_migrate_from_stock(node):
    node.start("/stock-etcd", "--data-dir=data")
    node.wait_for("etcdctl", "put", "key", "value")
    node.run("kvorum", "migrate", "--local")
    (status,) = json.loads(node.run("etcdctl", "endpoint", "status", "-w", "json"))
    assert status["Status"]["leader"]
    assert "python" in node.run("wget", "-qO-", "http://127.0.0.1:2379/debug/vars")
    assert node.run("etcdctl", "get", "key") == "key\nvalue\n"


def test_restart_by_an_upgrade_follows_a_switched_link(node):
    node.run("sh", "-c", "cp -a kvorum-*/ old && ln -s old current")
    node.start("current/etcd", "--data-dir=data", "--emulated-version=3.5")
    node.wait_for("etcdctl", "put", "key", "value")
    node.run("sh", "-c", "rm current && ln -s kvorum-* current")
    node.run("kvorum", "upgrade", "run", "--to=3.6", "--local")
    node.run("rm", "-r", "old")
    node.run("etcdctl", "defrag")
