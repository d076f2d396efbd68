"""The version table against real etcd: nothing newer than the cluster version enters the log."""

import re
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import cache, partial
from random import Random

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError

from kvorum.proto import capabilities
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.versions import parse_version
from tests.support.cluster import start_cluster
from tests.support.params import stock_versions
from tests.support.random_requests import LEASES, Connection, Refused, Requests
from tests.support.seeds import seeds
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

GRANTS = {"app": {b"a": "READWRITE", b"r": "READ"}, "other": {b"a": "READWRITE", b"s": "WRITE"}}
STEPS = 250
NOT_CAPABLE = "etcdserver: not capable: "


@cache
def declared_by(version):
    """The fields and enum values in the gzipped descriptors of a stock binary."""
    binary, names = require_stock(version).etcd.read_bytes(), set()

    def collect(messages, enums):
        names.update(f"{enum.name}.{value.name}" for enum in enums for value in enum.value)
        for message in messages:
            names.update(f"{message.name}.{field.name}" for field in message.field)
            collect(message.nested_type, message.enum_type)

    for found in re.finditer(rb"\x1f\x8b\x08\x00\x00", binary):
        with suppress(zlib.error, DecodeError):
            packed = binary[found.start() : found.start() + 100_000]
            file = FileDescriptorProto.FromString(zlib.decompressobj(31).decompress(packed))
            collect(file.message_type, file.enum_type)
    return names


@pytest.mark.parametrize("version", stock_versions("3.2", "3.3", "3.4", "3.5", "3.6"))
def test_capability_table_matches_stock_descriptors(version):
    declared, limit = declared_by(version), parse_version(version)
    permitted, pending = set(), list(InternalRaftRequest.DESCRIPTOR.fields)
    while pending:
        field = pending.pop()
        name = f"{field.containing_type.name}.{field.name}"
        if name in permitted or capabilities.FIELDS.get(name, capabilities.BASELINE).since > limit:
            continue
        permitted.add(name)
        pending += field.message_type.fields if field.message_type else []
        if field.enum_type:
            permitted |= capabilities.names_below(field)
    too_new = {name for name, one in capabilities.FIELDS.items() if one.since > limit}
    # Clients send these options empty, and an empty message means nothing.
    assert permitted - too_new - {"AuthUserAddRequest.options"} - declared == set()
    assert capabilities.FIELDS.keys() - declared == too_new


def newer_requests(random, requests, name="other"):
    """One request that some old version does not know; `name` is the user that it may add."""
    return random.choice(
        (
            ("MemberAdd", {"peerURLs": ["http://127.0.0.1:1"], "isLearner": True}),
            ("Downgrade", {"action": "ENABLE", "version": f"3.{random.randint(1, 3)}"}),
            ("UserAdd", {"name": name, "options": {"no_password": True}}),
            ("UserAdd", {"name": name, "hashedPassword": "eA=="}),
            ("UserAdd", {"name": name, "password": "x", "options": {}}),
            ("UserChangePassword", {"name": "other", "hashedPassword": "eA=="}),
            ("Alarm", {"action": "DEACTIVATE", "memberID": 1, "alarm": "CORRUPT"}),
            ("LeaseGrant", {"ID": random.choice(LEASES), "TTL": 1}),
            ("LeaseGrant", {"ID": random.choice(LEASES), "TTL": 1}),
            ("Compact", {"revision": requests.revision - 3}),
        )
    )


def add_users(member, random):
    """Before any lease exists: old stock denies its own revoke when a new user overtakes it.

    docs/reference/differences.md lists that divergence under "Mixed clusters".
    """
    root = member.login("root")
    for number in range(30):
        method, fields = newer_requests(random, Requests(random), f"u{number}")
        if method == "UserAdd":
            with suppress(Refused):
                member.call(method, root, **fields)


def stock_agrees_on(method, fields):
    """Omits what splits stock members (`mvcc.txn_envelope`), or what unpatched ones overlook."""
    return method in {"Put", "DeleteRange", "LeaseRevoke"} or (
        method == "Txn" and not re.search("request_range|request_txn|prev_kv.: True", repr(fields))
    )


def use(members, tokens, seed):
    """Send random requests to the first member, Kvorum, and some to the stock ones."""
    random, outcomes = Random(seed), []
    requests = Requests(random, txn_leases=False)
    for _ in range(STEPS):
        user, index = random.choice(("root", "app", "other")), 0
        method, fields = requests.any()
        if random.random() < 0.15:
            user, (method, fields) = "root", newer_requests(random, requests)
        elif stock_agrees_on(method, fields):
            index = random.randrange(len(members))
        try:
            response = members[index].call(method, tokens[index][user], **fields)
        except Refused as refusal:
            outcomes.append(refusal.args[1])
        else:
            outcomes.append("ok")
            requests.revision = max(requests.revision, response.header.revision)
    return outcomes


def state_of(member):
    root = member.login("root")
    keys = member.call("Range", root, key=b"\0", range_end=b"\0")
    return {
        "revision": keys.header.revision,
        "keys": list(keys.kvs),
        "users": sorted(member.call("UserList", root).users),
        "members": sorted(one.ID for one in member.call("MemberList", root).members),
    }


@pytest.mark.parametrize("version", stock_versions("3.2", "3.3", "3.4", "3.5"))
def test_random_requests_do_not_crash_or_diverge_old_stock_members(version):
    kinds = [f"kvorum{version}", f"stock{version}", f"stock{version}"]
    for seed in seeds(1):
        flags = ["--bcrypt-cost=4"] if version >= "3.4" else []
        with start_cluster(kinds, flags=flags) as cluster, ExitStack() as stack:
            members = [stack.enter_context(Connection(member)) for member in cluster.members]
            for index in range(3):
                cluster.wait_version(index, version)
            if cluster.wait_leader() == 0 and seed % 2:  # a stock leader expires leases its own way
                cluster.restart(0)
            members[0].enable_auth(GRANTS)
            add_users(members[0], Random(seed))
            # Before the threads start: their requests change a password.
            tokens = [{user: one.login(user) for user in ("root", *GRANTS)} for one in members]
            with ThreadPoolExecutor(2) as pool:
                first, second = pool.map(partial(use, members, tokens), [f"{seed}/a", f"{seed}/b"])
            assert cluster.running() == [0, 1, 2]
            states = []

            def agree(members=members, states=states):
                states[:] = map(state_of, members)
                return states[0] == states[1] == states[2]

            with suppress(AssertionError):  # leases go on expiring; a divergence stays
                wait_until(agree, "the members differ")
            assert states[0] == states[1] == states[2]
        outcomes = first + second
        assert outcomes.count("ok") > STEPS / 5
        assert version == "3.5" or any(text.startswith(NOT_CAPABLE) for text in outcomes)


@pytest.mark.parametrize(
    ("version", "method", "fields", "text"),
    [
        ("3.3", "MemberAdd", {"peerURLs": ["http://h:1"], "isLearner": True}, "a learner requires"),
        ("3.4", "Downgrade", {"action": "ENABLE", "version": "3.3"}, "a downgrade requires"),
        ("3.2", "Txn", {"success": [{"request_txn": {}}]}, "a nested transaction requires"),
    ],
)
def test_capability_error_names_feature_and_versions(version, method, fields, text):
    with (
        start_cluster([f"kvorum{version}"]) as cluster,
        Connection(cluster.members[0]) as member,
        pytest.raises(Refused, match=f"{text} cluster version 3.*the cluster is at {version}"),
    ):
        member.call(method, **fields)
