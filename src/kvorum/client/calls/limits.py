"""Limits that `ClientOptions` shares with callers that cannot afford to import it."""

from kvorum.http2.frames import Limits

SEND_BYTES_MAX = 2 * 1024 * 1024
RECEIVE_BYTES_MAX = 2**31 - 1
READ_ATTEMPT_S = 2.0
SAME_ENDPOINT_FACTOR = 5
"""Without another endpoint, an unlimited wait is repeated after this many `read_attempt_s`."""
KEEPALIVE_TIME_S_MIN = 10.0
KEEPALIVE_TIMEOUT_S_UNSET = 20.0
"""What a timeout of 0 means. Source: grpc-go, defaultClientKeepaliveTimeout."""
LIMITS = Limits(stream_buffer_bytes=256 * 1024)
UNSENT_BYTES_MAX = 64 * 1024 * 1024
"""Flow control bounds data, but not the ACKs for a server that pings and never reads."""
