"""The container of `kvorum-backup.yaml`, with its mounts, command and probes."""

import os
import shlex
import shutil
import sysconfig
from contextlib import contextmanager

import pytest
import yaml

from tests.support.backups import backups_of, newest_of
from tests.support.certificates import Certificates
from tests.support.commands import output_of
from tests.support.network.hosts import NOT_HERE
from tests.support.ops_cli import kvorum
from tests.support.params import extended
from tests.support.programs import run_program, start_program
from tests.support.servers import free_port, http_request, start_server
from tests.support.waiting import wait_until


@contextmanager
def container_of(pod, root):
    """Bind each file over itself in a mount namespace, which pins it as a runtime's mount does."""
    (container,) = pod["containers"]
    paths = [one["hostPath"] for one in pod["volumes"] if "hostPath" in one]
    files = [path["path"] for path in paths if path["type"] == "File"]
    script = ""
    for file in files:
        (point := root / "container" / file.rpartition("/")[2]).touch()
        script += f"{shlex.join(['mount', '--bind', file, str(point)])} && "

    def placed(words):
        text = shlex.join(words).replace("/tmp/kvorum-mounts", f"{root}/container/mounts")
        for file in files:
            text = text.replace(file, f"{root}/container/{file.rpartition('/')[2]}")
        return shlex.split(text)

    start = "unshare", "--mount", "sh", "-c", f'{script}exec "$@"', "sh"
    path = f"{sysconfig.get_path('scripts')}:{os.environ['PATH']}"  # no fork server: it is outside
    command, env = placed(container["command"]), {"PATH": path}
    with start_program(*start, *command, env=env, log=root / "log") as process:
        probe = placed(container["livenessProbe"]["exec"]["command"])
        enter = "nsenter", "--mount", f"--target={process.pid}"
        yield process, lambda: run_program(*enter, *probe).returncode == 0


@pytest.mark.extended
@pytest.mark.parametrize("change", ["renewal", extended("rotation")])
def test_container_restarts_on_replaced_tls_files_and_continues_its_store(change, tmp_path):
    if run_program("unshare", "--mount", "true").returncode:
        pytest.skip(NOT_HERE)
    (store := tmp_path / "store").mkdir()
    (tmp_path / "container").mkdir()
    pki, port, status_port = Certificates(tmp_path / "pki"), free_port(), free_port()
    url = f"https://127.0.0.1:{port}"
    access = [f"--endpoints={url}", f"--cacert={pki.ca}"]
    access += [f"--cert={pki.client.cert}", f"--key={pki.client.key}"]
    flags = [f"--listen-status-url=http://127.0.0.1:{status_port}", "--incremental-interval=200ms"]
    text = kvorum(
        "deploy", "kvorum-backup.yaml", *access, f"--store={store}", "--node=n", "--", *flags
    ).stdout
    pod = yaml.safe_load(text)["spec"]["template"]["spec"]
    assert pod["containers"][0]["ports"] == [{"name": "metrics", "containerPort": status_port}]
    secured = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    secured += pki.flags(pki.server)

    def wait_ready(count):
        wait_until(lambda: len(backups_of(str(store))) == count, (tmp_path / "log").read_text)
        wait_until(lambda: http_request(f"127.0.0.1:{status_port}", "/health").status == 200)

    with start_server(client_port=port, extra_flags=secured, wait=False) as member:
        member.wait_log("ready to serve client requests")
        with container_of(pod, tmp_path) as (service, is_alive):
            wait_ready(1)
            output_of(*access, "put", "before", "1")
            assert is_alive()
            if change == "renewal":
                pki.pair("client", hosts=())
            else:  # as with kubeadm: the old files are moved away, and new ones generated
                shutil.move(pki.folder, tmp_path / "old")
                new = Certificates(pki.folder)
                assert (new.server, new.client) == (pki.server, pki.client)
            assert not is_alive()
            service.terminate()
            service.wait()
        if change == "rotation":
            member.terminate()
            member.restart(wait=False)
        with container_of(pod, tmp_path) as (service, is_alive):
            wait_ready(2)
            output_of(*access, "put", "after", "2")
            wait_until(lambda: newest_of(str(store)) == 3)
            assert is_alive()
    assert len({backup.lineage for backup in backups_of(str(store))}) == 1
