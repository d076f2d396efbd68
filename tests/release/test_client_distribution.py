"""`kvorum-client` and `kvorum-testing`, the distributions in `client/` and `testing/`."""

import ast
import os
import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from kvorum import __version__
from kvorum.testing import EtcdCluster
from tests.support.certificates import Certificates
from tests.support.stock import require_stock_36

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src"
CLIENT = tomllib.loads((ROOT / "client/pyproject.toml").read_text())
TESTING = tomllib.loads((ROOT / "testing/pyproject.toml").read_text())
FULL = tomllib.loads((ROOT / "pyproject.toml").read_text())
OLDEST_PROTOBUF = "5.27"
"""The first release of 5. The server needs a later one."""


def test_version_and_requirements_are_those_of_kvorum():
    client, full = CLIENT["project"], FULL["project"]
    assert client["version"] == full["version"] == __version__
    assert client["requires-python"] == full["requires-python"]
    optional = [line for extra in client["optional-dependencies"].values() for line in extra]
    assert {*optional} <= {*full["dependencies"]}
    (protobuf,) = (line for line in full["dependencies"] if line.startswith("protobuf"))
    assert client["dependencies"] == [re.sub(r">=[\d.]+", f">={OLDEST_PROTOBUF}", protobuf)]


def test_fixtures_need_the_client_of_their_version_and_what_kvorum_needs():
    testing, full = TESTING["project"], FULL["project"]
    assert testing["dependencies"] == [f"kvorum-client=={__version__}", *full["dependencies"]]
    for field in ("version", "requires-python", "entry-points"):
        assert testing[field] == full[field]


def imports(node):
    """Yield the module, and the possible submodules, of each import that can run."""
    if isinstance(node, ast.Import):
        yield from (alias.name for alias in node.names)
    elif isinstance(node, ast.ImportFrom):
        yield from (node.module, *(f"{node.module}.{alias.name}" for alias in node.names))
    is_static = isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"
    for child in node.orelse if is_static else ast.iter_child_nodes(node):
        yield from imports(child)


def test_files_import_only_each_other_protobuf_and_the_extras():
    patterns = CLIENT["tool"]["hatch"]["build"]["hooks"]["custom"]["files"]
    files = {path for pattern in patterns for path in (SOURCE / "kvorum").glob(pattern)}
    foreign = set()
    for path in (path for path in files if path.suffix == ".py"):
        for module in imports(ast.parse(path.read_text())):
            base = SOURCE / module.replace(".", "/")
            for needed in (base.with_suffix(".py"), base / "__init__.py"):
                assert needed in files or not needed.exists(), f"{path} imports {module}"
            package = module.partition(".")[0]
            if package not in {"kvorum", "google", *sys.stdlib_module_names}:
                foreign.add((package, path.relative_to(SOURCE).as_posix()))
    for package, name in foreign:
        may_query_dns = name in {"kvorum/client/calls/srv.py", "kvorum/network/resolving.py"}
        assert may_query_dns if package == "dns" else "/tls/" in name


def run(*command, **env):
    kept = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    done = subprocess.run(command, env=kept | env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def guide():
    return "".join(
        re.findall(r"```python\n(.*?)```", (ROOT / "docs/program/guide.md").read_text(), re.S)
    )


def install(environment, *words):
    run(sys.executable, "-m", "venv", "--without-pip", environment)
    python = environment / "bin/python"
    run(sys.executable, "-m", "pip", f"--python={python}", "install", *words, CC="false")
    return python


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    return install(tmp_path_factory.mktemp("client"), ROOT / "client")


@pytest.mark.extended
def test_installs_two_packages_in_6_mb_without_commands_or_plugins(python):
    environment = python.parents[1]
    packages = sorted(path.name.split("-")[0] for path in environment.rglob("*.dist-info"))
    assert packages == ["kvorum_client", "protobuf"]
    assert sum(path.stat().st_size for path in environment.glob("lib/**/*")) <= 6e6
    assert not [*environment.rglob("entry_points.txt"), *environment.glob("bin/etcd*")]


@pytest.mark.extended
@pytest.mark.parametrize(("index", "module"), [(0, "facade"), (1, "testing"), (2, "ops.backup")])
def test_documented_command_installs_from_a_git_url(tmp_path, index, module):
    page = (ROOT / "docs/start/install.md").read_text().replace("$KVORUM_GIT_URL", ROOT.as_uri())
    arguments = re.findall(r"(?m)^pip install (.*git\+.*)", page)[index]
    python = install(tmp_path, *shlex.split(arguments))
    run(python, "-c", f"import kvorum.{module}")
    assert run(python, "-c", "from kvorum import Etcd; print(Etcd.__name__)") == "Etcd\n"


@pytest.mark.extended
def test_calls_work_with_the_oldest_protobuf(tmp_path):
    python = install(tmp_path / "venv", ROOT / "client", f"protobuf=={OLDEST_PROTOBUF}")
    services = """
import asyncio, contextlib, os
from kvorum.client import Client
from kvorum.errors import UserNotFoundError

async def call_services():
    user, password = os.environ["ETCDCTL_USER"].split(":")
    async with Client([os.environ["ETCDCTL_ENDPOINTS"]], user=user, password=password) as client:
        assert len((await client.cluster.member_list()).members) == 1
        assert (await client.maintenance.status()).dbSize
        assert [part async for part in client.maintenance.snapshot()]
        assert (await client.auth.user_list()).users == ["root"]
        with contextlib.suppress(UserNotFoundError):
            assert not await client.auth.user_get("missing")

asyncio.run(call_services())
"""
    with EtcdCluster(tmp_path / "cluster", auth=True) as cluster:
        assert "\n3.6." in run(python, "-c", guide(), **cluster.env)
        run(python, "-c", services, **cluster.env)


@pytest.mark.extended
def test_guide_runs_against_stock_with_mtls(python, tmp_path):
    with EtcdCluster(tmp_path, binary=str(require_stock_36().etcd), tls=True) as cluster:
        env = cluster.env
        assert env["ETCDCTL_ENDPOINTS"].startswith("https://")
        assert "ETCDCTL_KEY" in env
        assert "\n3.6." in run(python, "-c", guide(), **env)


@pytest.mark.extended
def test_errors_name_the_missing_extra(python, tmp_path):
    program = """
import sys
from kvorum import Etcd
from kvorum.client.calls.srv import client_endpoints
from kvorum.errors import KvorumError
for call in (lambda: Etcd.from_env(timeout_s=2).get("key"), lambda: client_endpoints("test")):
    try:
        call()
    except KvorumError as error:
        print(error)
"""
    other = str(Certificates(tmp_path / "other").ca)
    with EtcdCluster(tmp_path / "cluster", tls=True) as cluster:
        env = cluster.env | {"ETCDCTL_CACERT": other}
        tls, srv = run(python, "-c", program, **env).splitlines()
    assert re.search(r"x509: .* the extra `x509` of kvorum-client", tls)
    assert srv == "SRV discovery needs the extra `srv` of kvorum-client"


@pytest.mark.extended
def test_documented_project_keeps_its_client_when_uv_removes_the_dev_group(tmp_path):
    (layout,) = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/start/install.md").read_text(), re.S)
    project = tmp_path / "app"
    project.mkdir()
    (tmp_path / "kvorum").symlink_to(ROOT)
    (project / "pyproject.toml").write_text(layout)
    (project / "test_app.py").write_text("def test_put(etcd): assert etcd.put('a', '1') == 2")
    uv = install(tmp_path / "uv", "uv").with_name("uv")
    # uv does not read pip's configuration.
    index = re.search(r"index-url='(.*)'", run(sys.executable, "-m", "pip", "config", "list"))
    env = {"UV_CACHE_DIR": str(tmp_path / "cache"), "UV_PYTHON": sys.executable}
    env |= {"UV_DEFAULT_INDEX": index[1]} if index else {}
    python = project / ".venv/bin/python"
    for _ in range(2):
        run(uv, "sync", f"--project={project}", **env)
        run(python, "-m", "pytest", project)
        run(uv, "sync", "--no-dev", f"--project={project}", **env)
        packages = sorted(path.name.split("-")[0] for path in project.rglob("*.dist-info"))
        assert packages == ["kvorum_client", "protobuf"]
        assert run(python, "-c", "from kvorum import Etcd; print(Etcd.__name__)") == "Etcd\n"
