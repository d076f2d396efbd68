"""Starting and stopping `kvorum console`."""

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvorum.cli.kvorum.program import run
from kvorum.console.app import STATIC
from kvorum.console.server import plan_listener
from tests.console.conftest import Site
from tests.support.certificates import Certificates
from tests.support.console.running import Console, start_console
from tests.support.fixtures import server
from tests.support.ops_cli import KVORUM, kvorum
from tests.support.programs import start_program
from tests.support.servers import Server, free_port

__all__ = ["server"]  # fixtures

ROOT = Path(__file__).parents[2]


def test_bad_flags_get_an_error_that_names_the_cause(server: Server, tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    (cert, key), other = certificates.server, certificates.pair("other", hosts=["other.example"])
    for flags, text in [
        (["--listen=0.0.0.0:0"], "needs TLS"),
        (["--listen=:0"], "needs TLS"),
        (["--listen=2391"], "host:port"),
        (["--listen=127.0.0.1:65536"], "the port must be"),
        ([f"--listen={server.target}"], "Address already in use"),
        ([f"--listen-cert={cert}"], "together"),
        ([f"--listen-cert={cert}", f"--listen-key={other.key}"], "KEY_VALUES_MISMATCH"),
        ([f"--listen-cert={other.cert}", f"--listen-key={other.key}"], "not valid for 127.0.0.1"),
        ([f"--listen-cert={tmp_path}/none", f"--listen-key={key}"], "/none"),
        ([f"--store={tmp_path}/none"], "no such directory"),
    ]:
        done = kvorum("console", f"--endpoints={server.target}", *flags)
        assert (done.returncode, done.stdout, text in done.stderr) == (2, "", True), done.stderr


@pytest.mark.parametrize("package", ["pygments", "uvicorn"])
def test_missing_extra_says_how_to_install_it(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], package: str
) -> None:
    monkeypatch.setitem(sys.modules, package, None)
    assert run(["console"]) == 2
    assert "pip install '.[console]'" in capfd.readouterr().err


def test_tls_listener_serves_only_the_names_of_its_certificate(
    server: Server, tmp_path: Path
) -> None:
    certificates = Certificates(tmp_path)
    cert, key = certificates.pair("web", hosts=["console.example", "127.0.0.1"])
    assert plan_listener("0.0.0.0:1", str(cert), str(key)).host == "console.example"
    flags = [f"--endpoints={server.target}", f"--listen-cert={cert}", f"--listen-key={key}"]
    with start_console(*flags) as console:
        console.ca = certificates.ca
        assert console.url.startswith("https://127.0.0.1:")
        headers = {"Host": "console.example", "Origin": "https://console.example"}
        assert console.request("/api/session", b"{}", headers).status == 200
        assert console.request("/", None, {"Host": "other.example"}).error == (421, "host")


def test_stopping_ends_an_open_tail(server: Server) -> None:
    with ExitStack() as stack:
        with start_console(f"--endpoints={server.target}") as console:
            response = stack.enter_context(console.open("/api/tail", b"{}"))
            response.readline()
        assert json.loads(response.read())["error"]["kind"] == "stopped"


@pytest.mark.extended
def test_installed_wheel_serves_its_pages(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    build = [
        sys.executable,
        "-m",
        "hatchling",
        "build",
        "--target=wheel",
        f"--directory={tmp_path}",
    ]
    subprocess.run(build, cwd=ROOT, check=True, capture_output=True)
    (wheel,), target = tmp_path.glob("*.whl"), tmp_path / "site"
    install = [sys.executable, "-m", "pip", "install", "--no-deps", "--no-index", "--no-compile"]
    subprocess.run([*install, f"--target={target}", wheel], check=True, capture_output=True)
    with (target / "kvorum/console/static/index.html").open("a") as page:
        page.write("<!-- installed -->")
    monkeypatch.chdir(tmp_path)
    program, env = [sys.executable, str(target / "bin/kvorum")], {"PYTHONPATH": str(target)}
    with start_console(f"--endpoints={server.target}", program=program, env=env) as console:
        assert console.request("/").body.endswith(b"<!-- installed -->")
        for path in STATIC.iterdir():
            assert console.request(f"/{path.name}").body.startswith(path.read_bytes())
        assert console.call("status")["has_quorum"]


def test_only_a_store_lets_it_start_without_the_cluster(site: Site) -> None:
    down, store = f"127.0.0.1:{free_port()}", f"--store={site.root.call('backups')['store']}"
    quick = "--listen=127.0.0.1:0", "--command-timeout=1s", "--dial-timeout=1s"
    root = site.certificates.pair("root")
    wrong_password = f"--cert={root.cert}", f"--key={root.key}", "--user=root:wrong"
    for flags, text in [
        ([f"--endpoints={down}"], "connection refused"),
        ([site.flags[0], store], "not trusted"),
        ([*site.flags[:2], store], "client certificate"),
        (
            [*site.flags[:2], store, *wrong_password, "--command-timeout=60s"],
            "authentication failed",
        ),
    ]:
        done = kvorum("console", *quick, *flags)
        assert (done.returncode, text in done.stderr) == (1, True), done.stderr
    command = *KVORUM, "console", *quick, f"--endpoints={down}", "--user=root:password", store
    with start_program(*command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert f"no answer from {down}" in process.stderr.readline().decode().replace("http://", "")
        console = Console(process.stdout.readline().decode().split()[-1])
        assert console.call("restore-command")["command"].startswith("kvorum restore")
        assert console.post("status", latest=True).lines[0] == {"contact_age_s": None}
        assert console.post("status").error == (503, "unreachable")
