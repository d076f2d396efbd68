"""What the audit log tells of requests, and what it never does."""

from typing import Any

from kvorum.client.calls.methods import BUSIEST
from kvorum.proto import election_pb2, lock_pb2, raft_auth_pb2, rpc_pb2
from kvorum.proto.ranges import from_key_range, prefix_range
from kvorum.proto.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
)
from kvorum.rpc.metrics.calls import known_methods
from kvorum.rpc.metrics.requests import (
    KEY_BYTES_MAX,
    READS,
    Touch,
    loggable_fields,
    text_of,
    touched,
)
from tests.support.cases import for_each

SECRET = "s3cret"


def test_permission_is_logged_for_both_request_classes() -> None:
    for module in (rpc_pb2, raft_auth_pb2):
        request = module.AuthRoleGrantPermissionRequest()
        request.perm.key = b"a"
        assert list(touched(request)) == [Touch("grant", b"a")]


def test_nested_txn_lists_all_keys() -> None:
    inner = TxnRequest(failure=[RequestOp(request_put=PutRequest(key=b"d"))])
    request = TxnRequest(
        compare=[rpc_pb2.Compare(key=b"a")],
        success=[RequestOp(request_range=RangeRequest(key=b"b", range_end=b"c"))],
        failure=[RequestOp(request_txn=inner), RequestOp()],
    )
    found = list(touched(request))
    assert found == [Touch("compare", b"a"), Touch("range", b"b", b"c"), Touch("put", b"d")]
    assert any(touch.is_write for touch in found)
    assert not any(touch.is_write for touch in found[:2])


def test_watch_lists_its_keys() -> None:
    request = WatchCreateRequest(key=b"a", range_end=b"b")
    assert list(touched(request)) == [Touch("watch", b"a", b"b")]


@for_each(
    ("touch", "expected"),
    [
        ((b"/a/1", b""), True),
        ((b"/a/", b""), True),
        ((b"/b", b""), False),
        ((b"/", b""), False),
        (prefix_range(b"/a/x"), True),
        (prefix_range(b"/"), True),
        (prefix_range(b"/b"), False),
        (prefix_range(b""), True),
        ((b"/", b"/a/"), False),
        ((b"/a0", b"/b"), False),
        (from_key_range(b"/a/z"), True),
        (from_key_range(b"/b"), False),
    ],
)
def test_range_matches_overlapping_prefixes(touch: tuple[bytes, bytes], expected: bool) -> None:
    assert Touch("range", *touch).overlaps(b"/a/") is expected


def filled(kind: Any) -> Any:
    """A request with something secret in each of its texts."""
    request = kind()
    for field in kind.DESCRIPTOR.fields:
        if field.type in {field.TYPE_BYTES, field.TYPE_STRING} and field.name != "peerURLs":
            value = SECRET if field.type == field.TYPE_STRING else SECRET.encode()
            setattr(request, field.name, value)
    return request


def test_values_passwords_and_tokens_are_never_logged() -> None:
    """Of every request there is, so of those too that will be added."""
    public = {"name", "user", "role", "version", "key", "range_end"}
    for file in (rpc_pb2, lock_pb2, election_pb2):
        for service in file.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                kind = getattr(file, method.input_type.name)
                request = filled(kind)
                for name in public.intersection(kind.DESCRIPTOR.fields_by_name):
                    request.ClearField(name)
                told = f"{loggable_fields(request)} {list(touched(request))}"
                assert SECRET not in told, method.full_name


def test_names_and_ids_are_formatted_as_in_etcdctl() -> None:
    assert loggable_fields(LeaseGrantRequest(TTL=60, ID=0x1F)) == {"TTL": 60, "ID": "1f"}
    assert loggable_fields(rpc_pb2.MemberAddRequest(peerURLs=["http://a"])) == {
        "peerURLs": ["http://a"]
    }
    assert loggable_fields(lock_pb2.LockRequest(name=b"jobs", lease=31)) == {
        "name": "jobs",
        "lease": "1f",
    }


def test_read_only_methods_exist() -> None:
    names = {path.rpartition(".")[2] for path in (*known_methods(), BUSIEST.path)}
    assert names >= READS


def test_key_is_logged_as_bounded_text() -> None:
    assert text_of(b"/a\xff") == "/a\\xff"
    long = text_of(b"x" * (KEY_BYTES_MAX + 1))
    assert long == "x" * KEY_BYTES_MAX + f"… ({KEY_BYTES_MAX + 1} bytes)"
    assert list(touched(DeleteRangeRequest(key=b"a"))) == [Touch("delete", b"a")]
