"""The processes of the aging soak, and what is measured of them."""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

from tests.support.backups import backup_service
from tests.support.bare_clients import Http1
from tests.support.certificates import Certificates
from tests.support.servers import Server, free_port, server_command

TOKEN_TTL_S = 30
RAFT_LOG_ENTRIES = 100
MALLOC_SETTINGS = {
    # A thread's own arena keeps up to 8 MiB of free memory.
    "MALLOC_ARENA_MAX": "1",
    # Touches every block. Else 2 MiB of LMDB's are resident or not, by chance at each reopening.
    "MALLOC_PERTURB_": "1",
}
"""Make resident memory follow allocated memory. Source: mallopt(3)."""
FLAGS = (
    f"--auth-token-ttl={TOKEN_TTL_S}",
    "--bcrypt-cost=4",
    f"--snapshot-count={RAFT_LOG_ENTRIES}",
    f"--snapshot-catchup-entries={RAFT_LOG_ENTRIES}",
    "--max-wals=2",
    "--max-snapshots=2",
    "--unsafe-no-fsync",  # most of the WAL is deleted before it reaches the disk
    "--heartbeat-interval=200",
    "--election-timeout=5000",
    "--strict-reconfig-check=false",
    "--metrics=extensive",
    "--corrupt-check-time=30s",
    "--watch-progress-notify-interval=5s",
    '--log-rotation-config-json={"maxsize":1,"maxbackups":1}',
)


@contextmanager
def start_members(kind: str, folder: Path, certificates: Certificates) -> Iterator[list[Server]]:
    """Run three members with mTLS and an audit log. Their client ports also serve plaintext."""
    members = [
        Server(
            command=server_command(kind),
            name=name,
            data_dir=folder / name,
            log_path=folder / f"{name}.log",
            client_port=free_port(),
            peer_port=free_port(),
            client_schemes=("http", "https"),
            peer_scheme="https",
            env=MALLOC_SETTINGS,
        )
        for name in ("m1", "m2", "m3")
    ]
    initial_cluster = ",".join(f"{member.name}={member.peer_url}" for member in members)
    with ExitStack() as stack:
        for member in members:
            cert, key = certificates.pair(member.name)
            tls = f"cert-file={cert}", f"key-file={key}", f"trusted-ca-file={certificates.ca}"
            member.extra_flags = [
                *FLAGS,
                *(side + flag for side in ("--", "--peer-") for flag in (*tls, "client-cert-auth")),
                f"--initial-cluster={initial_cluster}",
                f"--audit-log={folder / member.name}.audit",
            ]
            member.start()
            stack.callback(member.stop)
        for member in members:
            member.wait_ready()
        yield members


def start_service(
    members: list[Server], folder: Path, certificates: Certificates
) -> AbstractContextManager[subprocess.Popen[bytes]]:
    """Run the backup service, without `MALLOC_SETTINGS`: it must bound its arenas itself."""
    (store := folder / "store").mkdir()
    cert, key = certificates.pair("backup", common_name="root")
    return backup_service(
        str(store),
        f"--endpoints={','.join(member.secure_url for member in members)}",
        *(f"--cacert={certificates.ca}", f"--cert={cert}", f"--key={key}"),
        *("--incremental-interval=2s", "--keep=2"),
        log=folder / "backup.log",
    )


def measure(pid: int, data_dir: Path | None = None) -> dict[str, float]:
    """Return the figures that can be read without the process's help."""
    process = Path(f"/proc/{pid}")
    status = dict(re.findall(r"(\w+):\s+(\d+)", (process / "status").read_text()))
    descriptors = list((process / "fd").iterdir())
    sockets_count = sum(map(Path.is_socket, descriptors))
    return {
        "anonymous MiB": (int(status["RssAnon"]) + int(status["VmSwap"])) / 1024,
        "sockets": sockets_count,
        "other fds": len(descriptors) - sockets_count,
        "threads": int(status["Threads"]),
        "files": sum(len(files) for _, _, files in os.walk(data_dir)) if data_dir else 0,
    }


def count_series(member: Server) -> int:
    """Return the number of metric series. A histogram counts as one."""
    # The label `by` names the modules that have stalled the event loop, which depends on chance.
    skipped = re.compile(rb'^#|\bby="|_bucket\{|_sum\b')
    return sum(not skipped.search(line) for line in _scrape(member).splitlines())


def _scrape(member: Server) -> bytes:
    with Http1(member.client_port, None) as client:
        client.request("GET /metrics")
        return client.response()[1]


def count_collections(member: Server) -> int:
    return int(re.findall(rb"go_gc_duration_seconds_count (\d+)", _scrape(member))[0])


def count_wal_segments(member: Server) -> int:
    """Return how many segments the member has filled."""
    return max(int(path.name[:16], 16) for path in member.data_dir.glob("member/wal/*.wal"))


def count_index_saves(member: Server) -> int:
    return member.log_text().count("saved the key index")
