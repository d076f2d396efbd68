"""The commands of the README and of some pages of docs/, run as written."""

import os
import signal
from pathlib import Path
from urllib.request import urlopen

import grpc
import pytest
import yaml

from kvorum.cli.kvorum.commands.console import LISTEN
from kvorum.proto.rpc_pb2 import DeleteRangeRequest
from tests.support.calls import Calls
from tests.support.certificates import Certificates
from tests.support.cluster import Cluster
from tests.support.commands import DOCS
from tests.support.make_up import read_welcome, run_up
from tests.support.ops_cli import DEADLINE_S, answer_of
from tests.support.params import extended
from tests.support.runbook.manual_operator import Operator
from tests.support.servers import free_port, start_server
from tests.support.waiting import wait_until

QUOTA_BYTES = 4 << 20


def test_maintenance_page(operator: Operator) -> None:
    cluster = operator.cluster
    operator.start_cluster(flags=[f"--quota-backend-bytes={QUOTA_BYTES}"])
    operator.put("/config/app", "first")
    exceed_quota(cluster)
    operator.open("operate/nospace.md", "Clear the NOSPACE alarm")
    operator.run(code=1)
    operator.run_rest()
    operator.open("operate/defragment.md", "Defragment the database")
    operator.run_rest()
    operator.open("operate/defragment.md", "Defragment only where it pays")
    operator.run_rest()


def exceed_quota(cluster: Cluster) -> None:
    """Raise NOSPACE on m1, after a number of revisions that does not depend on timing."""
    with Calls(cluster.targets[0]) as calls:
        for number in range(30):
            calls.put(b"/logs/%d" % (number % 10), bytes(100_000))
        wait_until(lambda: cluster.status(0).dbSize > 3_000_000, "the puts are committed")
        with pytest.raises(grpc.RpcError, match="space exceeded"):
            calls.put(b"/logs/large", bytes(QUOTA_BYTES - 3_000_000))


def test_keys_and_doctor_pages(operator: Operator) -> None:
    cluster = operator.cluster
    operator.start_cluster()
    for value in ("first", "second", "third"):
        operator.put("/config/app", value)
        operator.put("/config/other", value)
    operator.open("operate/space-usage.md", "Find what fills the database")
    operator.run_rest()
    operator.open("operate/slow-requests.md", "Hot keys")
    sample = operator.begin()
    with Calls(cluster.targets[0]) as calls:
        while sample.process.poll() is None:
            calls.get(b"/config/app")
    operator.finish(sample)
    operator.open("operate/roll-back.md", "Roll back a prefix")
    operator.run_rest()
    operator.open("operate/undelete.md", "Undelete keys")
    operator.run_rest()
    with Calls(cluster.targets[0]) as calls:
        assert calls.get(b"/config/app").kvs[0].value == b"first"
    operator.open("operate/export-keys.md", "Export and import keys")
    operator.run_rest()

    cluster.stop(2)
    operator.open("operate/doctor.md", "Check a cluster's health")
    operator.run(code=1)
    operator.open("operate/doctor.md", "Check a stopped member's files")
    operator.run(on="m3")


def test_troubleshooting_page_finds_who_deleted_a_key(operator: Operator) -> None:
    log = operator.home / "audit.log"
    operator.start_cluster(size=1, flags=[f"--audit-log={log}"])
    operator.put("/config/app", "first")
    with Calls(operator.cluster.targets[0]) as calls:
        calls.delete_call(DeleteRangeRequest(key=b"/config/", range_end=b"/config0"), timeout=60)
    wait_until(lambda: "DeleteRange" in log.read_text(), "the deletion is logged")
    operator.open("operate/who-deleted.md", "Find out who deleted a key")
    operator.run_rest()


def test_proxies_page(operator: Operator) -> None:
    def use_proxy(port: int, ready: str) -> None:
        operator.places[f"127.0.0.1:{port}"] = f"127.0.0.1:{free_port()}"
        proxy = operator.begin()
        proxy.wait_for(ready)
        operator.run_rest()
        operator.check(proxy.command, proxy.output_path.read_text())

    operator.start_cluster()
    operator.open("operate/run-proxy.md", "Gateway")
    use_proxy(23790, "ready to proxy client requests")
    with Calls(operator.cluster.targets[0]) as calls:
        assert calls.get(b"greeting").kvs[0].value == b"hello"
    operator.open("operate/run-proxy.md", "gRPC proxy")
    use_proxy(23791, "started gRPC proxy")


def test_quickstart_ends_with_an_undone_deletion(operator: Operator, shell_path: str) -> None:
    ports = [free_port() for _ in range(6)]
    for shown, port in zip((2379, 22379, 32379), ports, strict=False):
        operator.places[f"127.0.0.1:{shown}"] = f"127.0.0.1:{port}"
    operator.variables["ETCDCTL_ENDPOINTS"] = f"127.0.0.1:{ports[0]}"
    keep_programs_in_venv(operator, shell_path)
    with run_up(operator.home / ".kvorum", ports) as up:
        read_welcome(up)
        operator.open("start/quickstart.md", "Write a key")
        operator.run()
        operator.run()
        watch = operator.begin()
        watch.wait_for("hello\n")
        watch.process.send_signal(signal.SIGINT)
        operator.finish(watch, code=128 + signal.SIGINT)
        operator.open("start/quickstart.md", "Make a member fail")
        operator.run_rest()
        operator.open("start/quickstart.md", "Take a backup")
        operator.run_rest()
        operator.open("start/quickstart.md", "Delete the key, and undo that")
        operator.run_rest()


def keep_programs_in_venv(operator: Operator, shell_path: str) -> None:
    """As after `make up`: they are found only once the page has changed the PATH."""
    programs, _, operator.variables["PATH"] = shell_path.partition(os.pathsep)
    (operator.home / ".venv").mkdir()
    (operator.home / ".venv" / "bin").symlink_to(programs)


def test_single_member_readme_and_console(operator: Operator, shell_path: str) -> None:
    operator.open("operate/bootstrap.md", "Single member")
    start = operator.pending.pop()
    operator.check_log(start, operator.start_member(start.text))
    operator.use_endpoints(1)
    keep_programs_in_venv(operator, shell_path)
    operator.open("../README.md", "Run and test it")
    operator.run_rest()

    address = f"127.0.0.1:{free_port()}"  # another test may have the default port
    operator.places |= {LISTEN: address, "console --": f"console --listen={address} --"}
    operator.open("operate/console.md", "Start the console")
    console = operator.begin()
    with urlopen(console.wait_for(r"(http://\S+)\n")[1], timeout=DEADLINE_S) as page:
        assert b"Kvorum" in page.read()
    console.process.send_signal(signal.SIGINT)
    operator.finish(console)


def command_of_job(places: dict[str, str]) -> list[str]:
    """What the CronJob of `deploy/` gives to `kvorum`, with other places."""
    text = (DOCS.parent / "deploy" / "kvorum-defrag.yaml").read_text()
    for place, here in places.items():
        text = text.replace(place, here)
    pod = yaml.safe_load(text)["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    program, *words = pod["containers"][0]["command"]
    assert program == "kvorum"
    return words


@pytest.mark.parametrize("kind", ["kvorum", extended("stock")])
def test_cron_job_works_with_mutual_tls(kind: str, tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    server_cert, client_cert = certificates.server, certificates.client
    port = free_port()
    url = f"https://127.0.0.1:{port}"
    secured = [
        f"--listen-client-urls={url}",
        f"--advertise-client-urls={url}",
        *certificates.flags(server_cert),
    ]
    places = {
        "https://127.0.0.1:2379": url,
        "/etc/kubernetes/pki/etcd/ca.crt": str(certificates.ca),
        "/etc/kubernetes/pki/apiserver-etcd-client.crt": str(client_cert.cert),
        "/etc/kubernetes/pki/apiserver-etcd-client.key": str(client_cert.key),
    }
    defrag = command_of_job(places)
    with start_server(kind, client_port=port, extra_flags=secured, wait=False) as server:
        server.wait_log("ready to serve client requests")
        (told,) = answer_of(*defrag)["members"]
        assert (told["outcome"], told["reason"]) == ("skipped", "the rule does not match")
        (told,) = answer_of(*defrag, "--defrag-rule=dbSize > 0")["members"]
        assert told["outcome"] == "done"
        report = answer_of("doctor", *defrag[1:5])
        assert {one["subject"] for one in report["findings"]} >= {"certificates", "clock", "disk"}
