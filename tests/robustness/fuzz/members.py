"""What somebody can send to a member who knows its cluster, and speaks for one of its members.

Numbers that only the running member knows (ids, its term, the end of its log) stand in an input as
`Known`, ten bytes each. An input is the letter of its kind, and a body.

Whoever leads a member may give it a log that ends it (docs/internals/threat-model.md); then a new
one takes its place. A bug is: it ends for another reason, does not answer, or grows.
"""

import atexit
import http.client
import json
import shutil
from contextlib import ExitStack
from enum import IntEnum
from http import HTTPStatus
from pathlib import Path
from random import Random
from typing import Any, Final

from kvorum.proto.raftpb import (
    ConfState,
    Entry,
    EntryType,
    Message,
    MessageType,
    Snapshot,
    SnapshotMetadata,
)
from kvorum.proto.wire import varint
from tests.support.robustness.fuzz.harness import damage_bytes, interesting
from tests.support.robustness.fuzz.requests import (
    ANSWERS_S_MAX,
    LOOKS_EVERY,
    MEMORY_BYTES_MAX,
    answer_of,
    outcome_of,
)
from tests.support.servers import Server, ServerError, start_server

FLAGS: Final = ("--heartbeat-interval=20", "--election-timeout=200", "--snapshot-count=50")
ENDS: Final = ("this member's data was lost", "a member's data was lost")
"""What a member says when its log is not what a leader takes it for."""
LED_AWAY_S: Final = 10.0
"""A member that finds no leader in this time follows, or waits for, somebody who was made up."""


class Known(IntEnum):
    """Stands for a number of the running member. So large a number has ten bytes."""

    OWN = (1 << 64) - 101
    LEARNER = (1 << 64) - 102
    TERM = (1 << 64) - 103
    NEXT_TERM = (1 << 64) - 104
    LAST = (1 << 64) - 105
    NEXT = (1 << 64) - 106


def ten_bytes(number: int) -> bytes:
    """A varint that is as long as the longest."""
    return bytes(number >> shift & 0x7F | 0x80 for shift in range(0, 63, 7)) + bytes(
        (number >> 63,)
    )


class MemberTarget:
    """A member with a learner that never comes."""

    name = "members"

    def __init__(self) -> None:
        stack = ExitStack()
        atexit.register(stack.close)
        self._server: Server = stack.enter_context(
            start_server(extra_flags=FLAGS, deadline_s=ANSWERS_S_MAX)
        )
        self._inputs = 0
        self._add_learner()

    def seeds(self) -> list[bytes]:
        found = []
        entry = Entry(EntryType.NORMAL, Known.NEXT_TERM, Known.NEXT, b"")
        states = (ConfState([Known.OWN]), ConfState([Known.OWN], [Known.LEARNER]))
        for kind in MessageType:
            for term in (Known.TERM, Known.NEXT_TERM):
                message = Message(kind, Known.OWN, Known.LEARNER, term, Known.TERM, Known.LAST)
                message.commit, message.context = Known.LAST, b"context"
                found.append(b"m" + message.encode())
                message.entries = [entry]
                found.append(b"m" + message.encode())
        for state in states:
            snapshot = Snapshot(b"{}", SnapshotMetadata(state, Known.NEXT, Known.TERM))
            message = Message(
                MessageType.SNAP, Known.OWN, Known.LEARNER, Known.NEXT_TERM, snapshot=snapshot
            )
            body = message.encode()
            found.append(b"m" + body)
            found.append(b"s" + len(body).to_bytes(8, "big") + body + b"the database" * 20)
        return [*found, b"tmessage", b"tmsgapp"]

    def mutate(self, data: bytes, other: bytes, rng: Random) -> bytes:
        made = bytearray(data[1:])
        for _ in range(rng.choice((1, 1, 2, 4))):
            places = [at for one in Known if (at := made.find(varint(one))) >= 0]
            if places and rng.randrange(2):
                at = rng.choice(places)
                number = rng.choice((*Known, interesting(rng, (1, 5), 64)))
                made[at : at + 10] = ten_bytes(number)
            elif rng.randrange(6) == 0:
                made += other[1 : rng.randrange(2, 500)]
            else:
                damage_bytes(made, rng)
        return data[:1] + bytes(made[:20_000])

    def run(self, data: bytes, scratch: Path) -> str:
        server, kind, body = self._server, data[:1], data[1:]
        self._inputs += 1
        outcome = ""
        try:
            status = self._call("/maintenance/status")
            outcome = outcome_of(answer_of(server.peer_port, self._request(kind, body, status)))
            if self._inputs % LOOKS_EVERY == 0:
                self._call("/maintenance/status")  # also one that is led away answers this
                assert server.memory_bytes() < MEMORY_BYTES_MAX, server.memory_bytes()
                server.wait_ready(LED_AWAY_S)
        except ServerError:
            if server.returncode is None:
                outcome = "led away"
                self._renew()
        except (OSError, http.client.HTTPException) as error:
            try:
                server.wait_exit()
            except ServerError:
                raise error from None  # it does not end, and does not answer
        if server.returncode is not None:
            last = server.log_text()[-3000:]
            assert any(one in last for one in ENDS), last
            outcome = "ended"
            self._renew()
        return outcome

    def _request(self, kind: bytes, body: bytes, status: dict[str, Any]) -> bytes:
        header, last = status["header"], int(status["raftIndex"])
        own, term = int(header["member_id"]), int(status["raftTerm"])
        numbers = {
            Known.OWN: own,
            Known.LEARNER: self._learner,
            Known.TERM: term,
            Known.NEXT_TERM: term + 1,
            Known.LAST: last,
            Known.NEXT: last + 1,
        }
        for known, number in numbers.items():
            body = body.replace(varint(known), ten_bytes(number))
        line = {b"m": "POST /raft", b"s": "POST /raft/snapshot"}.get(kind)
        if line is None:
            line = f"GET /raft/stream/{body.decode('latin-1')}/{self._learner:x}"
            body = b""
        fields = {
            "Host": "a",
            "Connection": "close",
            "Content-Length": len(body),
            "X-Server-From": f"{self._learner:x}",
            "X-Server-Version": "3.5.1",
            "X-Min-Cluster-Version": "3.0.0",
            "X-Etcd-Cluster-ID": f"{int(header['cluster_id']):x}",
            "X-Raft-To": f"{own:x}",
        }
        head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        return f"{line} HTTP/1.1\r\n{head}\r\n".encode("latin-1") + body

    def _call(self, path: str, **message: Any) -> dict[str, Any]:
        answer = self._server.request(f"/v3{path}", json.dumps(message), timeout_s=ANSWERS_S_MAX)
        told: dict[str, Any] = json.loads(answer.body)
        if answer.status != HTTPStatus.OK:  # it is stopping
            raise http.client.HTTPException(told, self._server.log_text()[-3000:])
        return told

    def _renew(self) -> None:
        """A new member, with the same ids."""
        self._server.stop()
        shutil.rmtree(self._server.data_dir)
        self._server.log_path.unlink()
        self._server.restart(deadline_s=ANSWERS_S_MAX)
        self._add_learner()

    def _add_learner(self) -> None:
        urls = ["http://127.0.0.1:1"]
        answer = self._call("/cluster/member/add", peerURLs=urls, isLearner=True)
        self._learner = int(answer["member"]["ID"])
