"""A cluster in a bad state, and an oracle that judges it without any of `kvorum`'s code."""

import os
import shutil
import signal
import subprocess
from contextlib import ExitStack, contextmanager, suppress

import grpc
import yaml

from kvorum.ops.node.command_line import flags_of
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.proto.rpc_pb2 import MemberListRequest, PutRequest, RangeRequest
from tests.support.calls import Calls
from tests.support.cluster import start_cluster
from tests.support.forking import NEW_PROCESS
from tests.support.runbook.writer import Writer
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

STATES_OF_ONE = ("healthy", "force_new_cluster", "moved_data_dir")
STATES = (*STATES_OF_ONE, "killed", "paused", "stalled", "cut_off", "wiped", "restored_alone")
LOST_FILES = ("files_moved", "files_deleted", "files_replaced")
"""The member runs on until it notices."""
CALL_S = 30


class Subject:
    """Attributes:
    intended: the indexes of the members that the cluster should have as voters.
    flags: those that all members were started with.
    """

    def __init__(self, cluster, stack, flags):
        self.cluster, self._stack, self.flags = cluster, stack, flags
        self.learners = []
        self.headers = {}
        self.intend(range(len(cluster.members)))
        self.keys = set()
        self.writer = None

    def intend(self, indexes):
        """Expect these members from now on, with the IDs that they have now."""
        self.intended = list(indexes)
        self.headers |= {index: self.cluster.status(index).header for index in self.intended}

    def write(self, count):
        with Calls(self.cluster.targets[self.cluster.wait_leader()]) as calls:
            for _ in range(count):
                key = b"key/%d" % len(self.keys)
                calls.put(key, key)
                self.keys.add(key)

    def outgrow(self, index):
        """Raise a member's revision and Raft index above any earlier ones, and compact."""
        count = 50 + 2 * len(self.keys) + 2 * len(self.writer.acknowledged if self.writer else ())
        with Calls(self.cluster.targets[index]) as calls:
            for _ in range(count):
                response = calls.put_call(PutRequest(key=b"filler"), timeout=CALL_S)
            calls.compact(response.header.revision)

    def keep_writing(self):
        self.writer = self._stack.enter_context(Writer(self.cluster.endpoints))

    def process(self, index):
        """Return the member's process, whoever has started it."""
        return find_process(self.headers[index].cluster_id, self.headers[index].member_id)

    def kill(self, index):
        if process := self.process(index):
            with suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)
        wait_until(lambda: self.process(index) is None, "the member is gone")

    # The oracle.

    def flaw(self):
        """Return why not every intended member has all acknowledged data; empty if each has."""
        wanted = set(self.keys)
        if self.writer is not None:
            wanted |= {b"writer/%d" % number for number in list(self.writer.acknowledged)}
        ids = {self.headers[index].member_id for index in (*self.intended, *self.learners)}
        revision, contents = 0, []
        for index in self.intended:
            with Calls(self.cluster.targets[index]) as calls:
                try:
                    put = PutRequest(key=b"oracle")
                    revision = revision or calls.put_call(put, timeout=CALL_S).header.revision
                    everything = RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
                    kvs = calls.range_call(everything, timeout=CALL_S).kvs
                    listed = calls.member_list_call(MemberListRequest(), timeout=CALL_S).members
                except grpc.RpcError as error:
                    return f"m{index + 1}: {error.details()}"
            if missing := wanted - {kv.key for kv in kvs}:
                return f"m{index + 1} lacks {len(missing)} keys"
            if {member.ID for member in listed} != ids:
                return f"m{index + 1} lists {len(listed)} members"
            contents.append(list(kvs))
        return "" if all(one == contents[0] for one in contents) else "the members differ"

    # The states. Each has a method of its name.

    def healthy(self, victim):
        pass

    def killed(self, victim):
        self.cluster.kill(victim)

    def paused(self, victim):
        self.cluster.pause(victim)

    def cut_off(self, victim):
        self.cluster.proxy.cut([victim], set(self.intended) - {victim})

    def stalled(self, victim):
        """It gets heartbeats, but no entries."""
        self.cluster.move_leader((victim + 1) % len(self.intended))
        self.cluster.proxy.stall(victim)

    def wiped(self, victim):
        self.cluster.kill(victim)
        shutil.rmtree(self.cluster.members[victim].data_dir)
        self.cluster.start(victim)

    def files_moved(self, victim):
        self.cluster.move_leader((victim + 1) % len(self.intended))  # backups prefer a follower
        self.cluster.members[victim].data_dir.rename(self.cluster.folder / "moved")

    def files_deleted(self, victim):
        self.files_moved(victim)
        shutil.rmtree(self.cluster.folder / "moved", ignore_errors=True)

    def files_replaced(self, victim):
        """An older copy of the data directory takes its place."""
        member = self.cluster.members[victim]
        member.terminate()
        older = shutil.copytree(member.data_dir, self.cluster.folder / "older")
        self.cluster.restart(victim)
        self.write(3)
        self.files_moved(victim)
        older.rename(member.data_dir)

    def restored_alone(self, victim):
        """Each member is restored from a snapshot of its own, and the victim's is older."""
        cluster, stock = self.cluster, require_stock("3.6")
        for name in ("older.db", "newer.db"):
            self.write(3)
            leader = cluster.endpoints[cluster.wait_leader()]
            _run(stock.etcdctl, f"--endpoints={leader}", "snapshot", "save", cluster.folder / name)
        for index, member in enumerate(cluster.members):
            cluster.kill(index)
            shutil.rmtree(member.data_dir)
            _run(
                *(stock.etcdutl, "snapshot", "restore", f"--name={member.name}"),
                cluster.folder / ("older.db" if index == victim else "newer.db"),
                f"--data-dir={member.data_dir}",
                f"--initial-cluster={cluster.initial_cluster}",
                f"--initial-advertise-peer-urls={cluster.advertised[index]}",
            )
        cluster.start()
        cluster.wait_healthy()

    def force_new_cluster(self, victim):
        self._edit_config(victim, {"force-new-cluster": True})

    def moved_data_dir(self, victim):
        self._edit_config(victim, {"data-dir": str(self.cluster.folder / "elsewhere")})

    def _edit_config(self, victim, change):
        """Restart a member with a configuration file, and then edit that."""
        member, path = self.cluster.members[victim], self.cluster.folder / "etcd.yaml"
        settings = flags_of(member.flags())
        settings.pop("emulated-version", None)
        path.write_text(yaml.safe_dump(settings))
        member.extra_flags.append(f"--config-file={path}")
        self.cluster.restart(victim)
        path.write_text(yaml.safe_dump(settings | change))


def _run(*words):
    subprocess.run(list(map(str, words)), check=True, capture_output=True)


@contextmanager
def subject_of(kinds, flags=(), **options):
    with ExitStack() as stack:
        options = {"proxied": len(kinds) > 1} | options
        cluster = stack.enter_context(start_cluster(kinds, flags=flags, env=NEW_PROCESS, **options))
        subject = Subject(cluster, stack, flags)
        for index in subject.intended:
            stack.callback(subject.kill, index)
        subject.write(10)
        yield subject
