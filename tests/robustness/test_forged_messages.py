"""Messages that no member sends, from somebody who knows the cluster: nothing comes of them."""

import pytest

from kvorum.proto import entries
from kvorum.proto.raftpb import ConfState, Entry, Message, MessageType, Snapshot, SnapshotMetadata
from kvorum.proto.rpc_pb2 import PutRequest
from kvorum.raft import APPEND_THREAD, APPLY_THREAD
from tests.support.calls import Calls
from tests.support.fixtures import server
from tests.support.servers import Server, http_request

__all__ = ["server"]  # fixtures

OWN, STRANGER = 0, 0x1234
FAR = 1000


@pytest.mark.parametrize(
    "forged",
    [
        Message(MessageType.STORAGE_APPEND_RESP, from_=APPEND_THREAD, index=FAR),
        Message(MessageType.STORAGE_APPLY_RESP, from_=APPLY_THREAD, entries=[Entry(0, 2, FAR)]),
        Message(MessageType.APP_RESP, from_=OWN, index=FAR),
        Message(MessageType.SNAP, from_=STRANGER, term=FAR),
        Message(MessageType.HEARTBEAT, from_=STRANGER, term=2**64 - 1),
    ],
    ids=[
        "it is stored",
        "it is applied",
        "I have it",
        "a snapshot without its database",
        "the last term",
    ],
)
def test_forged_raft_message_is_ignored(server: Server, forged: Message) -> None:
    with Calls(server.target) as calls:
        calls.put(b"a", b"1")
        header = calls.get(b"a").header
        forged.to, forged.term = header.member_id, forged.term or header.raft_term
        forged.from_ = forged.from_ or header.member_id
        if forged.type == MessageType.SNAP:
            state = ConfState([header.member_id])
            forged.snapshot = Snapshot(NO_MEMBERS, SnapshotMetadata(state, FAR, header.raft_term))
        assert post(server, header.cluster_id, forged) == 500
        calls.put(b"b", b"2")
        assert [one.key for one in calls.get(b"\0", b"\0").kvs] == [b"a", b"b"]


def test_proposal_returned_by_deposed_leader_is_applied(server: Server) -> None:
    with Calls(server.target) as calls:
        header = calls.put(b"a", b"1").header
        put = entries.encode(entries.PUT, PutRequest(key=b"a", value=b"2").SerializeToString(), 7)
        own = header.member_id
        returned = Message(MessageType.PROP, own, own, entries=[Entry(data=put)])
        assert post(server, header.cluster_id, returned) == 204
        calls.put(b"b", b"2")
        assert calls.get(b"a").kvs[0].value == b"2"


NO_MEMBERS = (
    b'{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z",'
    b'"Value":"","Children":{}},"CurrentIndex":0,"Stats":{},"CurrentVersion":2}'
)


def post(server: Server, cluster_id: int, message: Message) -> int:
    headers = {"X-Etcd-Cluster-ID": f"{cluster_id:x}", "X-Server-Version": "3.5.1"}
    target = f"{server.host}:{server.peer_port}"
    return http_request(target, "/raft", message.encode(), headers=headers).status
