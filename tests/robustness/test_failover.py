"""Requests in flight when the leader goes: each is answered, and none is applied twice."""

import random
from contextlib import ExitStack

from kvorum.errors import NoLeaderError, TimeoutLeaderFailError
from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest
from tests.cluster import start_cluster
from tests.robustness.calls import Calls, status_of
from tests.seeds import seeds

DEADLINE_S = 6.5
"""Below the server's request timeout of 7 s, which must not be what answers."""
FAULTS = ("pause and kill", "kill", "transfer")


def test_every_request_is_answered_before_the_request_timeout():
    with start_cluster() as cluster:
        for seed in seeds(len(FAULTS)):
            rng, fault = random.Random(seed), FAULTS[seed % len(FAULTS)]
            leader = cluster.wait_leader()
            followers = [index for index in range(3) if index != leader]
            with ExitStack() as stack:
                clients = [stack.enter_context(Calls(cluster.targets[i])) for i in followers]
                writes, reads = {}, []
                for client in clients:
                    client.put(b"connected")
                send(rng, clients, seed, writes, reads)
                if fault == "pause and kill":
                    cluster.pause(leader)
                    send(rng, clients, seed, writes, reads)
                    for client in clients:  # the writes have reached the followers
                        client.get(b"connected", serializable=True)
                if fault == "transfer":
                    cluster.move_leader(rng.choice(followers))
                else:
                    cluster.kill(leader)
                send(rng, clients, seed, writes, reads)
                errors = {key: write.exception() for key, write in writes.items()}
                assert [read.exception() for read in reads] == [None] * len(reads)
                stored = {kv.key: kv.version for kv in clients[0].get(b"\0", b"\0").kvs}
            allowed = {"": {1}, NoLeaderError.text: {0}, TimeoutLeaderFailError.text: {0, 1}}
            for key, error in errors.items():
                assert stored.get(key, 0) in allowed[status_of(error)[1] if error else ""], key
            if fault != "transfer":
                cluster.restart(leader)
        cluster.wait_equal_hashes()


def send(rng, clients, seed, writes, reads):
    for _ in range(rng.randint(10, 60)):
        key, client = b"%d/%d" % (seed, len(writes)), rng.choice(clients)
        if rng.random() < 0.7:
            writes[key] = client.put_call.future(PutRequest(key=key), timeout=DEADLINE_S)
        else:
            reads.append(client.range_call.future(RangeRequest(key=key), timeout=DEADLINE_S))
