"""Servers that backups are stored on, each as a process of its own on this machine."""

import contextlib
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.backups import ObjectStore
from tests.support.programs import start_program
from tests.support.servers import free_port
from tests.support.stock import STOCK
from tests.support.waiting import wait_until

SSHD = "/usr/sbin/sshd"
AZURITE = STOCK / "azurite/bin/azurite-blob"
SSHD_CONFIG = """\
Port {port}
ListenAddress 127.0.0.1
HostKey {folder}/host
AuthorizedKeysFile {folder}/user.pub
StrictModes no
PidFile none
UsePAM no
PasswordAuthentication no
Subsystem sftp internal-sftp
"""
# The account that every copy of azurite has. Source: its README.
ACCOUNT = "devstoreaccount1"
ACCOUNT_KEY = (
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="
)


@contextlib.contextmanager
def running(command: Sequence[str], folder: Path, port: int) -> Iterator[subprocess.Popen[bytes]]:
    """A server, once it listens on `port`."""

    def is_ready() -> bool:
        with contextlib.suppress(OSError):
            socket.create_connection(("127.0.0.1", port)).close()
            return True
        return process.poll() is not None

    log = folder / "server.log"
    with start_program(*command, log=log) as process:
        wait_until(is_ready, f"{command[0]} answers")
        assert process.poll() is None, log.read_text()
        yield process


@contextlib.contextmanager
def sftp_server(folder: Path) -> Iterator[ObjectStore]:
    """OpenSSH's, for one key. The `ssh` on its PATH knows it by the name `vault`."""
    port, ssh, store = free_port(), folder / "home" / ".ssh", folder / "store"
    ssh.mkdir(parents=True)
    store.mkdir()
    for path in (folder / "host", folder / "user"):
        command = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(path)]
        subprocess.run(command, check=True)
    host_key = " ".join((folder / "host.pub").read_text().split()[:2])
    (ssh / "known_hosts").write_text(f"[127.0.0.1]:{port} {host_key}\n")
    user = subprocess.check_output(["id", "-un"], text=True).strip()
    (ssh / "config").write_text(
        f"Host vault\n HostName 127.0.0.1\n Port {port}\n User {user}\n"
        f" IdentityFile {folder / 'user'}\n UserKnownHostsFile {ssh / 'known_hosts'}\n"
    )
    # ssh itself would read the configuration of the account that runs the tests.
    (ssh / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {ssh}/config "$@"\n')
    (ssh / "ssh").chmod(0o700)
    config = folder / "sshd_config"
    config.write_text(SSHD_CONFIG.format(port=port, folder=folder))
    if os.geteuid() == 0:
        Path("/run/sshd").mkdir(exist_ok=True)  # where it shuts its helper in
    with running([SSHD, "-D", "-e", "-f", str(config)], folder, port) as process:
        env = {"PATH": f"{ssh}:{os.environ['PATH']}", "SSH_AUTH_SOCK": ""}
        yield ObjectStore(f"sftp://vault{store}", env, process)


@contextlib.contextmanager
def google_server(folder: Path) -> Iterator[ObjectStore]:
    """The emulator of Google's Cloud Storage, in memory."""
    port = free_port()
    env = {
        "STORAGE_EMULATOR_HOST": f"http://127.0.0.1:{port}",
        "NO_GCE_CHECK": "true",  # it would ask a metadata server for credentials
    }
    program = [sys.executable, "-m", "gcp_storage_emulator", "start"]
    flags = ["--host=127.0.0.1", f"--port={port}", "--in-memory", "--default-bucket=backups"]
    with running([*program, *flags], folder, port) as process:
        yield ObjectStore("gs://backups/of/etcd", env, process)


@contextlib.contextmanager
def azure_server(folder: Path) -> Iterator[ObjectStore]:
    """azurite, in memory."""
    from azure.storage.blob import BlobServiceClient  # noqa: PLC0415 - an extra

    port, program = free_port(), [str(AZURITE.with_name("node")), str(AZURITE)]
    url = f"http://127.0.0.1:{port}/{ACCOUNT}"
    connection = (
        f"DefaultEndpointsProtocol=http;AccountName={ACCOUNT};AccountKey={ACCOUNT_KEY};"
        f"BlobEndpoint={url};"
    )
    flags = ["--silent", "--inMemoryPersistence", "--skipApiVersionCheck", "--disableTelemetry"]
    place = ["--blobHost=127.0.0.1", f"--blobPort={port}"]
    with running([*program, *flags, *place], folder, port) as process:
        with BlobServiceClient.from_connection_string(connection) as client:
            client.create_container("backups")
        env = {"AZURE_STORAGE_CONNECTION_STRING": connection}
        yield ObjectStore("az://backups/of/etcd", env, process)
