"""Connection errors in grpc-go's frame. tests/unit/client/calls/test_dial.py provokes real ones."""

from kvorum.cli.etcdctl.connection_errors import describe_attempt, describe_connection
from kvorum.client import ConnectDeadlineError, ConnectionFailedError, DeadlineExceededError
from kvorum.client.calls.status import CLOSED
from kvorum.errors import EmptyKeyError


def test_connection_error_has_gos_text() -> None:
    for reason, text in (
        ("dial tcp [::1]:1: connect: connection refused", "Error while dialing "),
        ("remote error: tls: bad certificate", "authentication handshake failed: "),
        ("something new", ""),
    ):
        reported = describe_connection(ConnectionFailedError(reason, "[::1]:1"))
        assert reported == f'connection error: desc = "transport: {text}{reason}"'


def test_immediate_close_has_gos_text() -> None:
    failure = ConnectionFailedError(CLOSED, "h:1")
    assert describe_connection(failure) == "connection closed"


def test_unreachable_names_and_addresses_have_gos_text() -> None:
    unknown = ConnectionFailedError("dial tcp: lookup foo.invalid: no such host", "foo.invalid:1")
    assert "dial tcp: lookup foo.invalid: no such host" in describe_connection(unknown)
    silent = ConnectionFailedError("connection timed out", "10.0.0.1:2379")
    assert "dial tcp 10.0.0.1:2379: i/o timeout" in describe_connection(silent)
    nonsense = ConnectionFailedError("address x: missing port in address", "x")
    assert "dial tcp: address x: missing port in address" in describe_connection(nonsense)


def test_deadline_log_line_includes_connection_error() -> None:
    failure = ConnectionFailedError("connection timed out", "h:1")
    assert describe_attempt(ConnectDeadlineError(failure)).startswith(
        "rpc error: code = DeadlineExceeded desc = latest balancer error: last connection error: "
    )
    at_once = ConnectionFailedError(DeadlineExceededError.text, "h:1")
    plain = "rpc error: code = DeadlineExceeded desc = context deadline exceeded"
    assert describe_attempt(ConnectDeadlineError(at_once)) == plain
    assert describe_attempt(DeadlineExceededError("h:1")) == plain
    assert describe_attempt(EmptyKeyError()) == (
        "rpc error: code = InvalidArgument desc = etcdserver: key is not provided"
    )
