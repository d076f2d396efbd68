"""`--write-out=protobuf`: the encoded response message, without framing."""

from google.protobuf.message import Message

from kvorum.cli.etcdctl.display.responses import ResponseDisplay
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.stdio import write
from kvorum.golang.json import fields_of
from kvorum.proto.rpc_pb2 import (
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    MemberListResponse,
    ResponseHeader,
    WatchResponse,
)


class ProtobufDisplay(ResponseDisplay):
    """Writes raw protobuf messages."""

    name = "protobuf"

    def show(self, message: Message) -> None:
        write(message.SerializeToString())

    def watch(self, response: WatchResponse, *, refused: bool = False) -> None:
        # Go's client drops the watch ID and the cancel reason.
        self.show(
            WatchResponse(
                header=ResponseHeader() if refused else response.header,
                canceled=response.canceled,
                compact_revision=response.compact_revision,
                events=response.events,
            )
        )

    # Go's client embeds the header in its lease responses, which inherit the header's encoder. So
    # only the header is printed.

    def grant(self, response: LeaseGrantResponse) -> None:
        self.show(response.header)

    def time_to_live(self, response: LeaseTimeToLiveResponse, *, with_keys: bool) -> None:
        self.show(response.header)

    def keep_alive(self, response: LeaseKeepAliveResponse) -> None:
        self.show(response.header)

    def leases(self, response: LeaseLeasesResponse) -> None:
        self.show(response.header)

    def revoke(self, lease_id: int, response: LeaseRevokeResponse) -> None:
        # In Go this type has no encoder. The lease is still revoked; the text is Go's %v of the
        # response.
        header = " ".join(f"{name}:{value}" for name, value in fields_of(response.header).items())
        raise CommandError(
            Exit.BAD_FEATURE,
            f"marshal unsupported for type clientv3.LeaseRevokeResponse ({{{header}  {{}} [] 0}})",
        )

    def member_list(self, response: MemberListResponse) -> None:
        self.show(response)
