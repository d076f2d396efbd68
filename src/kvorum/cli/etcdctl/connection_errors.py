"""Connection errors in the frame that grpc-go puts around them.

Source: what stock etcdctl 3.5.1 prints.
"""

from kvorum.client import ConnectDeadlineError, ConnectionFailedError, parse_endpoint
from kvorum.client.calls.dial import DIAL_TIMED_OUT
from kvorum.client.calls.status import CLOSED
from kvorum.client.errors import DeadlineExceededError, describe_status
from kvorum.errors import WireError


def describe_attempt(error: WireError) -> str:
    """Return the `error` field of the log line about a failed call."""
    if isinstance(error, ConnectDeadlineError):
        failure = error.connection_error
        if failure.message != DeadlineExceededError.text:
            return (
                "rpc error: code = DeadlineExceeded desc = latest balancer error: "
                f"last connection error: {describe_connection(failure)}"
            )
    return describe_status(error)


def describe_connection(failure: ConnectionFailedError) -> str:
    """Describe a connection failure as grpc-go would."""
    reason, endpoint = failure.message, parse_endpoint(failure.endpoint)
    if reason == CLOSED:
        return reason
    if endpoint.problem:
        reason = f"dial tcp: {endpoint.problem}"
    elif reason == DIAL_TIMED_OUT:
        reason = f"dial tcp {endpoint.address}: i/o timeout"
    if reason.startswith("dial "):
        reason = f"Error while dialing {reason}"
    elif reason.startswith("remote error"):  # in TLS 1.3 it arrives after our side of the handshake
        # Stock etcdctl 3.5.1 speaks only TLS 1.2, which lacks this alert.
        reason = reason.replace("certificate required", "handshake failure")
        reason = f"authentication handshake failed: {reason}"
    return f'connection error: desc = "transport: {reason}"'
