"""The commands of the README and of some pages of docs/, run as written."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.certificates import Certificates
from tests.cluster import start_cluster
from tests.robustness.calls import Calls
from tests.runbook.commands import DOCS, shell_blocks
from tests.runbook.ops_cli import DEADLINE_S, answer_of
from tests.servers import free_port, server_environment, start_server
from tests.stock import require_stock_35
from tests.waiting import wait_until


def commands_of(page: str) -> str:
    return "".join(shell_blocks(page))


def run(commands: str, folder: Path, path: str, endpoints: list[str]) -> str:
    """Run commands in a shell that ends with the first that fails."""
    environment = {"PATH": path}
    if endpoints:
        environment["ETCDCTL_ENDPOINTS"] = ",".join(endpoints)
    done = subprocess.run(
        ["sh", "-exc", commands],
        cwd=folder,
        env=server_environment(environment),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    return done.stdout


@pytest.mark.parametrize(
    "page", ["../README.md", "maintenance.md", "troubleshooting.md", "keys.md"]
)
def test_page_commands_succeed(page: str, tmp_path: Path, shell_path: str) -> None:
    with start_cluster() as cluster:
        with Calls(cluster.targets[0]) as calls:
            for value in (b"first", b"second", b"third"):
                calls.put(b"/config/app", value)
                calls.put(b"/config/other", value)
        told = run(commands_of(page), tmp_path, shell_path, cluster.endpoints)
        if page == "keys.md":
            with Calls(cluster.targets[0]) as calls:
                (app,) = calls.get(b"/config/app").kvs
            assert app.value == b"first", told


def test_proxies_page_commands_succeed(tmp_path: Path, shell_path: str) -> None:
    commands = commands_of("proxies.md").replace("&\n", '& started="$started $!"\n')
    commands = f"trap 'kill $started' EXIT\n{commands}"
    with start_server() as server:
        places = {f"127.0.0.1:{port}": server.target for port in (2379, 22379, 32379)}
        places |= {f"127.0.0.1:{port}": f"127.0.0.1:{free_port()}" for port in (23790, 23791)}
        pattern = re.compile("|".join(sorted(map(re.escape, places), key=len, reverse=True)))
        commands = pattern.sub(lambda match: places[match[0]], commands)
        # The variable is set, as `make up` says: nothing on the page may clash with it.
        told = run(commands, tmp_path, shell_path, ["http://127.0.0.1:1"])
        with Calls(server.target) as calls:
            (greeting,) = calls.get(b"greeting").kvs
            (team,) = calls.get(b"/teams/red/greeting").kvs
        assert (greeting.value, team.value) == (b"hello", b"hi"), told


def command_of_job(name: str, places: dict[str, str]) -> list[str]:
    """What a CronJob of `deploy/` gives to `kvorum`, with other places."""
    text = (DOCS.parent / "deploy" / f"kvorum-{name}.yaml").read_text()
    for place, here in places.items():
        text = text.replace(place, here)
    pod = yaml.safe_load(text)["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    program, *words = pod["containers"][0]["command"]
    assert program == "kvorum"
    return words


@pytest.mark.parametrize("kind", ["kvorum", "stock"])
def test_cron_jobs_work_with_mutual_tls(kind: str, tmp_path: Path) -> None:
    if kind == "stock":
        require_stock_35()
    certificates = Certificates(tmp_path)
    server_cert, client_cert = certificates.server, certificates.client
    port = free_port()
    url = f"https://127.0.0.1:{port}"
    secured = [
        f"--listen-client-urls={url}",
        f"--advertise-client-urls={url}",
        f"--cert-file={server_cert.cert}",
        f"--key-file={server_cert.key}",
        f"--trusted-ca-file={certificates.ca}",
        "--client-cert-auth",
    ]
    places = {
        "https://127.0.0.1:2379": url,
        "/etc/kubernetes/pki/etcd/ca.crt": str(certificates.ca),
        "/etc/kubernetes/pki/apiserver-etcd-client.crt": str(client_cert.cert),
        "/etc/kubernetes/pki/apiserver-etcd-client.key": str(client_cert.key),
        "/var/lib/kvorum-backup": str(tmp_path),
    }
    defrag, backup = (command_of_job(name, places) for name in ("defrag", "backup"))
    with start_server(kind, client_port=port, extra_flags=secured, wait=False) as server:
        wait_until(lambda: "ready to serve client requests" in server.log_text(), "it serves")
        (told,) = answer_of(*defrag)["members"]
        assert (told["outcome"], told["reason"]) == ("skipped", "the rule does not match")
        (told,) = answer_of(*defrag, "--defrag-rule=dbSize > 0")["members"]
        assert told["outcome"] == "done"
        assert (tmp_path / answer_of(*backup)["name"] / "manifest.json").exists()
        report = answer_of("doctor", *defrag[1:5])
        assert {one["subject"] for one in report["findings"]} >= {"certificates", "clock", "disk"}
