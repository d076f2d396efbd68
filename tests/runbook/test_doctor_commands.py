"""Each command in a finding of `kvorum doctor` works when it is pasted into the same shell."""

import json
import os
import re
import shlex
import shutil
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from threading import Event

import pytest
import yaml

import kvorum as package
from kvorum.proto.rpc_pb2 import (
    CORRUPT,
    NOSPACE,
    AlarmRequest,
    DeleteRangeRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
)
from tests.runbook import test_corruption, test_damaged_member, test_kubeadm_node
from tests.runbook.test_kubeadm_node import DOCUMENT, IMAGE, STOCK_IMAGE, UID
from tests.runbook.test_printed_commands import messages
from tests.support.background import background_runs, start_with_printed_flags
from tests.support.calls import Calls
from tests.support.certificates import Certificates
from tests.support.cluster import Cluster, start_cluster
from tests.support.commands import OURS, get, output_of
from tests.support.forking import NEW_PROCESS
from tests.support.kubectl import Kubectl
from tests.support.ops_cli import DEADLINE_S, KVORUM, KVORUM_ON_NODE, STATE
from tests.support.programs import run_program
from tests.support.servers import free_port
from tests.support.storage.old_files import make_old
from tests.support.waiting import wait_until

QUOTA_BYTES = 40_000_000
OLDER_IMAGE = "localhost/kvorum/etcd:3.5.26-0"


class Shell:
    """An operator's shell. `way` is how `doctor` is told what to check."""

    def __init__(self, cluster: Cluster, way: str, folder: Path, stack: ExitStack) -> None:
        self.cluster, self.way, self.folder = cluster, way, folder
        self.held = stack.enter_context(ExitStack())
        """What keeps up a state, such as a load."""
        self.urls = cluster.endpoints[: None if way == "all" else 1]
        self.doctor_flags = "--sample-time=0"
        self.manifest = folder / "manifests/etcd.yaml"
        kvorum = (*KVORUM_ON_NODE, self.manifest) if way == "node" else KVORUM
        for name, command in {"kvorum": kvorum, "etcdctl": OURS}.items():
            self.install(name, f'exec {shlex.join(map(str, command))} "$@"')

    def install(self, name: str, script: str) -> None:
        (self.folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.folder / name).chmod(0o755)

    def paste(self, line: str, *, check: bool = True) -> str:
        # On a node, only the stand-ins: a real crictl or kubectl must never be found.
        others = self.folder / "bin" if self.way == "node" else os.defpath
        env = STATE | {"PATH": f"{self.folder}:{others}", "KUBECONFIG": ""}
        if self.way == "variable":
            env["ETCDCTL_ENDPOINTS"] = ",".join(self.urls)
        done = run_program(shutil.which("bash"), "-c", line, env=env, cwd=self.folder)
        assert not (check and done.returncode), (line, done.stdout, done.stderr)
        return done.stdout + done.stderr * (not done.stdout)

    def commands(self, advice: str) -> list[str]:
        """Return the commands of the finding with this advice; none if it is not reported."""
        flags = {
            "variable": "",
            "node": "--dial-timeout=1s",
            "offline": f"--data-dir={self.cluster.members[0].data_dir}",
        }.get(self.way, f"--endpoints={','.join(self.urls)}")
        text = self.paste(f"kvorum doctor --output=json {self.doctor_flags} {flags}", check=False)
        if self.way == "node" and self.cluster.members[0].returncode is not None:
            remedies = text.splitlines()  # there is no report without a member
        else:
            remedies = [one["remediation"] for one in json.loads(text)["findings"]]
        return next((commands_in(one) for one in remedies if advice in one), [])

    def etcdctl(self, *words: str) -> str:
        return output_of(f"--endpoints={self.cluster.targets[0]}", *words)

    def alarm(self, member_id: int, kind: int) -> None:
        with Calls(self.cluster.targets[0]) as calls:
            request = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member_id, alarm=kind)
            calls.alarm_call(request, DEADLINE_S)

    def id_of(self, index: int) -> int:
        return self.cluster.status(index).header.member_id


def commands_in(text: str) -> list[str]:
    """Return what is in backquotes, apart from the names of things."""
    return [
        one for one in re.findall("`([^`]+)`", text) if one not in {"image:", "kubeadm upgrade"}
    ]


Cure = Callable[[Shell, list[str]], None]


def paste_all(shell: Shell, commands: list[str]) -> None:
    for command in commands:
        shell.paste(command)


def paste_and(step: Callable[[Shell], object]) -> Cure:
    """For commands that only inform the step which ends the finding."""

    def cure(shell: Shell, commands: list[str]) -> None:
        paste_all(shell, commands)
        step(shell)

    return cure


# Members and alarms.


def raise_nospace(shell: Shell) -> None:
    shell.alarm(shell.id_of(0), NOSPACE)


def raise_corrupt(shell: Shell) -> None:
    shell.alarm(shell.id_of(0), CORRUPT)


def add_member(shell: Shell, *flags: str) -> int:
    cluster = shell.cluster
    index = cluster.add_server("kvorum", state="existing")
    member = cluster.members[index]
    shell.etcdctl("member", "add", member.name, f"--peer-urls={member.peer_url}", *flags)
    return index


def start_learner(shell: Shell) -> None:
    shell.cluster.start(index := add_member(shell, "--learner"))
    shell.cluster.wait_log(index, "ready to serve client requests")


def start_voter(shell: Shell) -> None:
    shell.cluster.start(index := add_member(shell))
    shell.cluster.wait_healthy(index)


def move_peer_port(shell: Shell) -> None:
    shell.cluster.stop(2)
    shell.cluster.members[2].peer_port = free_port()
    shell.cluster.restart(2)


def update_peer_url(shell: Shell, commands: list[str]) -> None:
    shell.paste(commands[0].replace("=URL", f"={shell.cluster.members[2].peer_url}"))


def enable_downgrade(shell: Shell) -> None:
    shell.cluster.wait_version(1, "3.6")
    shell.etcdctl("downgrade", "enable", "3.5")


def lose_members(*indexes: int) -> Callable[[Shell], None]:
    def lose(shell: Shell) -> None:
        shell.cluster.move_leader(0)
        for index in indexes:
            shell.cluster.kill(index)

    return lose


def replace_member(index: int, *, is_running: bool) -> Cure:
    def replace(shell: Shell, commands: list[str]) -> None:
        cluster = shell.cluster
        if is_running:
            cluster.stop(index)
        shutil.rmtree(cluster.members[index].data_dir)
        with background_runs(shell.folder) as begin:
            run = begin(*shlex.split(commands[0])[1:])
            start_with_printed_flags(cluster, "kvorum", run.command_of(f"m{index + 1}"))
            run.wait_done()

    return replace


def recover_quorum(shell: Shell, commands: list[str]) -> None:
    offline = re.findall(r": (kvorum .*)", shell.paste(f"{commands[0]} 2>&1"))[0]
    shell.cluster.stop(0)
    shell.paste(offline.replace("DIR", str(shell.cluster.members[0].data_dir)))
    shell.cluster.start(0)
    shell.cluster.wait_healthy(0)


# Data and load.


def fill_and_compact(megabytes: int) -> Callable[[Shell], None]:
    def fill(shell: Shell) -> None:
        with Calls(shell.cluster.targets[0]) as calls:
            for number in range(megabytes):
                calls.put(b"big/%d" % number, bytes(1_000_000))
            deletion = DeleteRangeRequest(key=b"big/", range_end=b"big0")
            revision = calls.delete_call(deletion, timeout=DEADLINE_S).header.revision
        shell.etcdctl("compaction", str(revision), "--physical")

    return fill


def change_a_value(shell: Shell) -> None:
    shell.etcdctl("put", "key", "sound")
    shell.cluster.wait_equal_hashes()
    shell.cluster.stop(0)
    test_corruption.damage(shell.cluster.members[0], b"key")
    shell.cluster.restart(0)


def damage_a_row(shell: Shell) -> None:
    test_damaged_member.fill(shell.cluster.members)
    test_damaged_member.damage(shell.cluster.members[0], 20)


def rescue(*flags: str) -> Cure:
    """The command's own error asks for `flags`, since they accept a loss."""

    def cure(shell: Shell, commands: list[str]) -> None:
        member = shell.cluster.members[0]
        if member.returncode is None:
            shell.cluster.stop(0)
        *others, command = commands
        paste_all(shell, others)
        command = command.replace("=DIR", f"={member.data_dir}")
        assert all(flag in shell.paste(f"{command} 2>&1", check=False) for flag in flags)
        # It exits with 1 if it has lost a key.
        assert "restored revision" in shell.paste(" ".join([command, *flags]), check=False)
        member.data_dir = shell.folder / "rescued.etcd"
        if shell.way != "offline":
            shell.cluster.restart(0)

    return cure


def poll_a_key(shell: Shell) -> None:
    def poll() -> None:
        with Calls(shell.cluster.targets[0]) as calls:
            while not over.is_set():
                calls.txn_call(TxnRequest(success=reads), timeout=DEADLINE_S)

    # Each counts, so that a busy machine reaches the rate too.
    reads = [RequestOp(request_range=RangeRequest(key=b"hot", serializable=True))] * 64
    over, shell.doctor_flags = Event(), "--sample-time=2s"
    shell.held.enter_context(ThreadPoolExecutor(1)).submit(poll)
    shell.held.callback(over.set)


def find_the_poller(shell: Shell, commands: list[str]) -> None:
    assert "hot" in shell.paste(commands[0])
    shell.held.close()


def leave_a_watch_unread(shell: Shell) -> None:
    member = shell.cluster.members[0]
    unread = shell.held.enter_context(Calls(member.target)).watch(WatchCreateRequest(key=b"large"))
    next(unread)
    shell.held.callback(lambda: unread)  # a stream that is collected is cancelled
    with Calls(member.target) as calls:
        while "slow_watcher_total 1" not in get(member.host, "/metrics", member.client_port)[1]:
            for _ in range(50):  # the quota ends this at the latest
                calls.put(b"large", bytes(50_000))


# Certificates and tokens.


@cache
def certificates_in(folder: Path) -> Certificates:
    (folder / "pki").mkdir()
    return Certificates(folder / "pki")


def expiring_peers(folder: Path) -> list[str]:
    made = certificates_in(folder)
    for path in made.ca.parent.iterdir():  # `kvorum pki` keeps the CA beside its certificates
        shutil.copy(path, made.folder)
    issued = datetime.now(UTC) - timedelta(days=360)
    return made.flags(made.pair("peer", valid_from=issued), "peer-")


def peers_with_crl(folder: Path) -> list[str]:
    made = certificates_in(folder)
    return [*made.flags(made.peer, "peer-"), f"--peer-crl-file={made.crl(made.client)}"]


def revoke_peers(shell: Shell) -> None:
    made = certificates_in(shell.folder)
    made.crl(made.peer)


def restart_with_jwt(shell: Shell) -> None:
    (key := shell.folder / "jwt.key").write_text("k" * 64)
    shell.cluster.members[2].extra_flags.append(
        f"--auth-token=jwt,sign-method=HS256,priv-key={key}"
    )
    shell.cluster.stop(2)
    shell.cluster.restart(2)


def restart_without_jwt(shell: Shell) -> None:
    shell.cluster.members[2].extra_flags.pop()
    shell.cluster.stop(2)
    shell.cluster.restart(2)


# A stopped member.


def stop_with_alarm(shell: Shell) -> None:
    raise_nospace(shell)
    shell.cluster.stop(0)


def ask_the_running_member(shell: Shell, commands: list[str]) -> None:
    shell.cluster.start(0)
    shell.cluster.wait_leader()
    report = shell.paste(commands[0].replace("=URL", f"={shell.urls[0]}"), check=False)
    shell.paste(next(one for one in commands_in(report) if "disalarm" in one))
    shell.cluster.stop(0)


def damage_the_wal(shell: Shell) -> None:
    shell.cluster.stop(0)
    (segment,) = shell.cluster.members[0].data_dir.rglob("*.wal")
    with segment.open("r+b") as file:
        file.seek(40)
        file.write(b"damage")


def restore_with_old_etcdctl(shell: Shell) -> None:
    member, snapshot = shell.cluster.members[0], str(shell.folder / "snapshot.db")
    member.wait_versions()
    shell.etcdctl("snapshot", "save", snapshot)
    shell.cluster.stop(0)
    shutil.rmtree(member.data_dir)
    output_of("snapshot", "restore", snapshot, f"--data-dir={member.data_dir}", client="stock3.4")


def restore_again(shell: Shell, commands: list[str]) -> None:
    shutil.rmtree(data_dir := shell.cluster.members[0].data_dir)
    paste_all(shell, [commands[0], f"kvorum restore --store=snapshot.db --data-dir={data_dir}"])


# A node of kubeadm.


def run_as_pod(shell: Shell, name: str = IMAGE, document: str = DOCUMENT) -> None:
    node = test_kubeadm_node.Node(shell.cluster, shell.folder)
    node.set_image(name)
    Kubectl(node.bin, document, UID)


def put_stock_on_old_data(shell: Shell) -> None:
    run_as_pod(shell, STOCK_IMAGE)
    shell.cluster.stop(0)
    make_old(shell.cluster.members[0].data_dir / "member/snap/db")


def set_the_image_back(shell: Shell, commands: list[str]) -> None:
    shell.manifest.write_text(shell.manifest.read_text().replace(STOCK_IMAGE, IMAGE))
    shell.cluster.restart(0)
    paste_all(shell, commands)


def pin_an_older_image(shell: Shell) -> None:
    document = yaml.safe_load(DOCUMENT) | {"kubernetesVersion": "v1.35.0"}
    document["etcd"]["local"] |= {"imageRepository": "localhost/kvorum", "imageTag": "3.5.26-0"}
    run_as_pod(shell, OLDER_IMAGE, yaml.safe_dump(document))
    shell.install("kubeadm", f"echo {STOCK_IMAGE}")


def upgrade_the_pod(shell: Shell, commands: list[str]) -> None:
    with ThreadPoolExecutor(1) as pool:
        run = pool.submit(shell.paste, commands[0].replace("=IMAGE", f"={IMAGE}"))
        wait_until(lambda: run.done() or IMAGE in shell.manifest.read_text())
        if not run.done():  # play the kubelet
            (container,) = yaml.safe_load(shell.manifest.read_text())["spec"]["containers"]
            shell.cluster.stop(0)
            shell.cluster.members[0].extra_flags = container["command"][1:]
            shell.cluster.restart(0)
        run.result()


@dataclass(frozen=True)
class Case:
    advice: str
    """Words that only this finding's remediation has."""
    cause: Callable[[Shell], object]
    cure: Cure = paste_all
    """Takes the steps that the finding demands, and runs its commands."""
    ways: Sequence[str] = ("one", "all", "variable")
    kinds: Sequence[str] = ("kvorum",) * 3
    flags: Sequence[str] = ()
    peer_tls: Callable[[Path], list[str]] | None = None
    needs_command_lines: bool = False


def alone(
    advice: str, cause: Callable[[Shell], object], cure: Cure, way: str, kind: str = "kvorum"
) -> Case:
    return Case(advice, cause, cure, [way], [kind])


CASES = {
    "nospace": Case("If the alarm stays", raise_nospace),
    "corrupt": Case("which disarms the alarm", raise_corrupt, replace_member(0, is_running=True)),
    "alarm of no member": Case("If the data hash passes", lambda shell: shell.alarm(1, CORRUPT)),
    "stray endpoint": Case(
        "If a member belongs there",
        lambda shell: shell.urls.append(f"http://127.0.0.1:{free_port()}"),
        paste_and(lambda shell: shell.urls.pop()),
    ),
    "unstarted": Case("or remove it", lambda shell: add_member(shell, "--learner")),
    "learner": Case("When it has caught up", start_learner),
    "two voters": Case(
        "Add a member", lambda _: None, paste_and(start_voter), kinds=["kvorum"] * 2
    ),
    "lost disk": Case("If its disk is lost", lose_members(2), replace_member(2, is_running=False)),
    "lost quorum": Case("If their disks are lost", lose_members(1, 2), recover_quorum),
    "peer URL": Case(
        "If its address has changed", move_peer_port, update_peer_url, needs_command_lines=True
    ),
    "downgrade": Case("Finish it, or", enable_downgrade),
    "quota": Case(
        "reclaims compacted space",
        fill_and_compact(34),
        flags=[f"--quota-backend-bytes={QUOTA_BYTES}"],
    ),
    "fragmentation": Case("reclaims it", fill_and_compact(110)),
    "mismatch": Case("Stop it, then", change_a_value, replace_member(0, is_running=True)),
    "damaged": Case("move its data directory", damage_a_row, replace_member(0, is_running=True)),
    "only member damaged": alone(
        "rescue the rest", damage_a_row, rescue("--skip-check=damage"), "one"
    ),
    "hot key": Case("instead of polling", poll_a_key, find_the_poller),
    "slow watcher": alone(
        "Send-Q", leave_a_watch_unread, paste_and(lambda shell: shell.held.close()), "one"
    ),
    "expiry": Case("Renew it with", lambda _: None, peer_tls=expiring_peers),
    "revoked": Case(
        "Members with that CRL",
        revoke_peers,
        paste_and(lambda shell: certificates_in(shell.folder).pair("peer")),
        peer_tls=peers_with_crl,
    ),
    "tokens": Case(
        "tries a token on each",
        restart_with_jwt,
        paste_and(restart_without_jwt),
        needs_command_lines=True,
    ),
    "stored alarm": alone("still active", stop_with_alarm, ask_the_running_member, "offline"),
    "damaged WAL": alone("only an intact database", damage_the_wal, rescue(), "offline"),
    "old restore": alone(
        "has just been restored", restore_with_old_etcdctl, restore_again, "offline"
    ),
    # Its second command opens an editor, in place of the first.
    "another image": alone(
        "If it is finished", run_as_pod, lambda shell, found: paste_all(shell, found[:1]), "node"
    ),
    "stock image": alone(
        "leave the data as it is", put_stock_on_old_data, set_the_image_back, "node"
    ),
    "older image": alone(
        "On each node, run", pin_an_older_image, upgrade_the_pod, "node", "kvorum3.5"
    ),
}
NOT_CAUSED = {
    "Have them list less": "a member must get a whole core, which other tests may take",
    "the largest prefixes; or raise --quota-backend-bytes.": "a forecast takes ten minutes",
    "the etcd that wrote it": "only a fault of an old stock etcd leaves such a row",
}
"""The findings without a case, and why."""
ADVISING = (
    "cli/kvorum/commands/doctor.py",
    "datadir/stock_membership.py",
    "ops/doctor/*.py",
    "ops/verify/unpatched_members.py",
)


def test_each_finding_with_a_command_has_a_case() -> None:
    paths = [path for name in ADVISING for path in Path(package.__file__).parent.glob(name)]
    paths.remove(Path(package.__file__).parent / "ops/doctor/bundle.py")  # it has no finding
    texts = {text for path in paths for text in messages(path) if commands_in(text)}
    for advice in [*(case.advice for case in CASES.values()), *NOT_CAUSED]:
        (text,) = (text for text in texts if advice in text)
        texts.remove(text)
    assert not texts


@contextmanager
def shell_of(case: Case, way: str, folder: Path) -> Iterator[Shell]:
    tls = case.peer_tls(folder) if case.peer_tls else []
    with ExitStack() as stack:
        cluster = start_cluster(
            case.kinds,
            flags=["--strict-reconfig-check=false", *case.flags, *tls],
            peer_scheme="https" if tls else "http",
            env=NEW_PROCESS if case.needs_command_lines or way == "node" else None,
        )
        yield Shell(stack.enter_context(cluster), way, folder, stack)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("name", "way"), [(name, way) for name, case in CASES.items() for way in case.ways]
)
def test_pasted_command_ends_its_finding(name: str, way: str, tmp_path: Path) -> None:
    case = CASES[name]
    with shell_of(case, way, tmp_path) as shell:
        case.cause(shell)
        case.cure(shell, wait_until(lambda: shell.commands(case.advice), "the finding"))
        wait_until(lambda: not shell.commands(case.advice), "the finding's end")
