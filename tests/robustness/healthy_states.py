"""Clusters in which nothing is wrong, although a careless check would find something."""

import asyncio
import os
import subprocess
import threading
from contextlib import ExitStack, contextmanager, suppress
from itertools import count

import grpc

from kvorum.client import Client, ClientOptions
from kvorum.errors import WireError
from kvorum.proto.rpc_pb2 import DeleteRangeRequest, MemberAddRequest
from tests.support.calls import Calls
from tests.support.robustness.bad_states import CALL_S, subject_of
from tests.support.servers import free_port, is_healthy
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

TRAITS = (
    *("learner", "nearly_full", "empty", "compacted", "restarted", "balancer", "auth"),
    *("expiring_leases", "busy", "compacting"),
)
"""Each is a method of `Healthy`. They are applied in this order."""
LAYOUTS = ("mixed_versions", "realistic", "old_journal")
QUOTA_BYTES = 6_000_000
PASSWORD = "secret"


class Healthy:
    """Attributes:
    flags: the connection flags of a command.
    prefix: what runs a command that knows the members' names.
    """

    def __init__(self, subject, stack, value_bytes):
        self.subject, self.cluster, self._stack = subject, subject.cluster, stack
        self._value_bytes, self._credentials = value_bytes, {}
        self._urls = [member.client_url for member in self.cluster.members]
        self._stopping, self._threads = threading.Event(), []
        self.flags = [f"--endpoints={','.join(self.cluster.endpoints)}"]
        self.prefix = self.cluster.hosts.command() if self.cluster.hosts else []
        stack.callback(self._stop_load)

    def learner(self):
        cluster = self.cluster
        cluster.wait_open_to_changes()
        index = cluster.add_server(cluster.kinds[0], state="existing", flags=self.subject.flags)
        request = MemberAddRequest(peerURLs=[cluster.advertised[index]], isLearner=True)
        with self._calls() as calls:
            calls.member_add_call(request, timeout=CALL_S)
            revision = calls.put(b"learner").header.revision
        cluster.start(index)
        self._stack.callback(self.subject.kill, index)
        wait_until(lambda: self._revision_of(index) >= revision, "the learner catches up")
        self.subject.headers[index] = cluster.status(index).header
        self.subject.learners.append(index)

    def nearly_full(self):
        def usage():
            sizes = (self.cluster.status(index).dbSize for index in self.subject.intended)
            return max(sizes) / QUOTA_BYTES

        with self._calls() as calls:
            for batch in count():
                keys = [b"full/%d/%d" % (batch, n) for n in range(60_000 // self._value_bytes)]
                for put in [calls.put_async(key, os.urandom(self._value_bytes)) for key in keys]:
                    put.result()
                self.subject.keys.update(keys)
                # A physical compaction commits the database, and only then does its size show.
                calls.compact(calls.revision(), physical=True)
                if usage() >= 0.8:
                    return

    def empty(self):
        with self._calls() as calls:
            calls.compact(calls.put(b"old").header.revision)
            calls.delete_call(DeleteRangeRequest(key=b"\0", range_end=b"\0"), timeout=CALL_S)
        self.subject.keys.clear()

    def compacted(self):
        with self._calls() as calls, suppress(grpc.RpcError):  # it may be already
            calls.compact(calls.revision(), physical=True)

    def restarted(self):
        self.cluster.restart(self.subject.intended[-1])
        self.cluster.wait_healthy(*self.subject.intended)

    def balancer(self):
        """`etcd gateway` gives each connection to the next member."""
        port, targets = free_port(), [self.cluster.targets[one] for one in self.subject.intended]
        words = ["gateway", "start", f"--listen-addr=127.0.0.1:{port}", "--retry-delay=200ms"]
        gateway = subprocess.Popen(
            [require_stock("3.6").etcd, *words, f"--endpoints={','.join(targets)}"],
            stderr=subprocess.DEVNULL,
        )
        self._stack.enter_context(gateway)
        self._stack.callback(gateway.kill)
        wait_until(lambda: is_healthy(port), "the gateway serves")
        self.flags[0] = f"--endpoints=http://127.0.0.1:{port}"

    def auth(self):
        async def enable(client):
            for name in ("root", "reader"):
                await client.auth.user_add(name, PASSWORD)
                await client.auth.role_add(name)
                await client.auth.user_grant_role(name, name)
            await client.auth.enable()

        self._run(enable)
        self._credentials = {"user": "root", "password": PASSWORD}
        self.flags.append(f"--user=root:{PASSWORD}")

    def expiring_leases(self):
        async def grant(client):
            await client.kv.put(os.urandom(8), b"", lease=(await client.leases.grant(2)).ID)

        self._repeat(grant, 0.05)

    def busy(self):
        self._repeat(lambda client: client.kv.put(b"busy", os.urandom(8)), 0.02)

    def compacting(self):
        async def compact(client):
            await client.kv.compact((await client.kv.put(b"compacting", b"")).header.revision)

        self._repeat(compact, 3)

    def finish(self):
        """Make the cluster fit for the oracle, which has no password and reads at one revision."""
        self._stop_load()
        if self._credentials:
            self._run(lambda client: client.auth.disable())

    def _calls(self):
        return Calls(self.cluster.targets[0])

    def _revision_of(self, index):
        with suppress(grpc.RpcError):
            return self.cluster.status(index).header.revision
        return 0

    def _run(self, work):
        async def run():
            options = ClientOptions(timeout_s=CALL_S)
            async with Client(self._urls, options=options, **self._credentials) as client:
                await work(client)

        asyncio.run(run())

    def _repeat(self, work, interval_s):
        async def repeat(client):
            while not await asyncio.to_thread(self._stopping.wait, interval_s):
                with suppress(WireError):
                    await work(client)

        self._threads.append(threading.Thread(target=self._run, args=(repeat,)))
        self._threads[-1].start()

    def _stop_load(self):
        self._stopping.set()
        for thread in self._threads:
            thread.join()


@contextmanager
def healthy_cluster(kind, size, traits, value_bytes):
    kinds = [kind] * (size - 1) + ["kvorum3.7" if "mixed_versions" in traits else kind]
    flags = [f"--quota-backend-bytes={QUOTA_BYTES}"] * ("nearly_full" in traits)
    options = {"flags": flags, "proxied": False, "realistic": "realistic" in traits}
    with subject_of(kinds, **options) as subject, ExitStack() as stack:
        healthy = Healthy(subject, stack, value_bytes)
        for trait in TRAITS:
            if trait in traits:
                getattr(healthy, trait)()
        yield healthy
