"""Random requests over a small key space, and a client that reports their outcome."""

import http.client
import json
from random import Random

import grpc
from google.protobuf import json_format, message_factory

from kvorum.proto import election_pb2, lock_pb2
from kvorum.proto import rpc_pb2 as rpc

CALL_S = 30.0
PASSWORD = "pw"
AREAS = (b"a", b"r", b"s", b"w")
"""First letters of the keys."""
LEASES = (1, 2, 3, 4)
METHODS = {
    method.name: method
    for module in (rpc, lock_pb2, election_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
ROUTES = {
    "Range": "kv/range",
    "Put": "kv/put",
    "DeleteRange": "kv/deleterange",
    "Txn": "kv/txn",
    "LeaseRevoke": "lease/revoke",
    "Unlock": "lock/unlock",
    "Leader": "election/leader",
}
"""Paths of the JSON gateway."""


class Requests:
    """Makes requests as `(method, fields)`.

    Args:
        txn_leases: puts in transactions may name a lease.
    """

    def __init__(self, random: Random, *, txn_leases: bool = True):
        self.random = random
        self.revision = 1
        """Revisions are chosen around this one."""
        self._txn_leases = txn_leases

    def key(self):
        return self.random.choices(AREAS, (6, 1, 1, 1))[0] + b"/%d" % self.random.randrange(6)

    def value(self):
        return bytes([self.random.choice(b"bmy")])

    def _sometimes(self, chance=0.2):
        return self.random.random() < chance

    def span(self):
        key = self.key()
        ends = (b"", key[:1] + b"0", b"\0", self.key())
        return {"key": key, "range_end": self.random.choices(ends, (12, 4, 1, 1))[0]}

    def range(self):
        near = self.revision + self.random.randint(-8, 2)
        revision = self.random.choice((1, near, near, 10**9)) if self._sometimes(0.4) else 0
        return self.span() | {
            "revision": revision,
            "limit": self.random.choice((0, 0, 1)),
            "count_only": self._sometimes(),
            "serializable": self._sometimes(),
        }

    def put(self, *, leases=True):
        fields = {"key": self.key(), "prev_kv": self._sometimes()}
        fields |= {"ignore_value": True} if self._sometimes(0.1) else {"value": self.value()}
        if leases and self._sometimes(0.3):
            fields["lease"] = self.random.choice(LEASES)
        return fields

    def delete(self):
        return self.span() | {"prev_kv": self._sometimes()}

    def compare(self):
        target, field, operand = self.random.choice(
            (
                ("VALUE", "value", self.value()),
                ("VERSION", "version", self.random.randrange(3)),
                ("CREATE", "create_revision", 0),
                ("LEASE", "lease", self.random.choice((0, *LEASES))),
            )
        )
        return self.span() | {"target": target, field: operand, "result": self.random.randrange(4)}

    def txn(self, depth=2):
        def operation():
            kind = self.random.choices(("range", "put", "delete", "txn"), (3, 3, 1, depth))[0]
            if kind == "range":
                return {"request_range": self.range()}
            if kind == "put":
                return {"request_put": self.put(leases=self._txn_leases)}
            if kind == "delete":
                return {"request_delete_range": self.delete()}
            return {"request_txn": self.txn(depth - 1)}

        def some(make, counts):
            return [make() for _ in range(self.random.choice(counts))]

        return {
            "compare": some(self.compare, (0, 0, 1, 1, 2)),
            "success": some(operation, (1, 1, 2, 3)),
            "failure": some(operation, (0, 0, 1)),
        }

    def kube_txn(self):
        """The transaction of kube-apiserver, which has a fast path."""
        key = self.key()
        return {
            "compare": [{"key": key, "target": "MOD", "mod_revision": 0}],
            "success": [{"request_put": {"key": key, "value": self.value()}}],
            "failure": [{"request_range": {"key": key}}],
        }

    def any(self):
        lease = self.random.choice(LEASES)
        leader = {"key": self.key(), "lease": lease, "rev": self.random.randrange(2)}
        if not self._txn_leases:
            leader["key"] = b""
        _, method, make = self.random.choices(
            requests := (
                (12, "Txn", self.txn),
                (1, "Txn", self.kube_txn),
                (4, "Put", self.put),
                (2, "Range", self.range),
                (1, "DeleteRange", self.delete),
                (0.3, "LeaseRevoke", lambda: {"ID": lease}),
                (0.5, "LeaseKeepAlive", lambda: {"ID": lease}),
                (0.5, "LeaseTimeToLive", lambda: {"ID": lease, "keys": True}),
                (0.5, "Watch", lambda: {"create_request": self.span()}),
                (0.5, "Unlock", lambda: {"key": self.key()}),
                (0.5, "Leader", lambda: {"name": self.key()[:1]}),
                (0.5, "Proclaim", lambda: {"leader": leader, "value": self.value()}),
                (0.5, "Resign", lambda: {"leader": leader}),
            ),
            [weight for weight, _, _ in requests],
        )[0]
        return method, make()


class Refused(Exception):
    """The status code and text of a failed call."""


class Connection:
    """Calls one member by gRPC or through its JSON gateway."""

    def __init__(self, server):
        self._channel = grpc.insecure_channel(server.target)
        self._http = http.client.HTTPConnection(server.host, server.client_port, timeout=CALL_S)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._channel.close()
        self._http.close()

    def call(self, method, token="", /, **fields):
        """Return the response; of a stream, the first one. Raises Refused."""
        described = METHODS[method]
        path = f"/{described.containing_service.full_name}/{method}"
        raw = message_factory.GetMessageClass(described.input_type)(**fields).SerializeToString()
        options = {"timeout": CALL_S, "metadata": (("token", token),) if token else ()}
        try:
            if described.server_streaming:
                stream = self._channel.stream_stream(path)(iter([raw]), **options)
                answer = next(stream)
                stream.cancel()
            else:
                answer = self._channel.unary_unary(path)(raw, **options)
        except grpc.RpcError as error:
            raise Refused(error.code().value[0], error.details()) from None
        return message_factory.GetMessageClass(described.output_type).FromString(answer)

    def refusal(self, method, token="", /, **fields):
        """Return the code and text of the call's error, or None."""
        try:
            self.call(method, token, **fields)
        except Refused as refused:
            return refused.args
        return None

    def post(self, method, token="", /, **fields):
        """As `call`, through the gateway."""
        described = METHODS[method]
        request = message_factory.GetMessageClass(described.input_type)(**fields)
        body = json_format.MessageToJson(request, preserving_proto_field_name=True)
        headers = {"Authorization": token} if token else {}
        self._http.request("POST", f"/v3/{ROUTES[method]}", body, headers)
        response = self._http.getresponse()
        answer = json.loads(response.read())
        if response.status != 200:
            raise Refused(answer["code"], answer["message"])
        kind = message_factory.GetMessageClass(described.output_type)
        return json_format.ParseDict(answer, kind())

    def login(self, user):
        return self.call("Authenticate", name=user, password=PASSWORD).token

    def enable_auth(self, grants):
        """Add root, and a user and a role for each name in `grants`: `{name: {area: type}}`."""
        self.call("UserAdd", name="root", password=PASSWORD)
        self.call("UserGrantRole", user="root", role="root")
        for name, areas in grants.items():
            self.call("UserAdd", name=name, password=PASSWORD)
            self.call("RoleAdd", name=name)
            self.call("UserGrantRole", user=name, role=name)
            for area, kind in areas.items():
                permission = {"permType": kind, "key": area + b"/", "range_end": area + b"0"}
                self.call("RoleGrantPermission", name=name, perm=permission)
        self.call("AuthEnable")


def jwt_flag(folder):
    key = folder / "jwt.key"
    key.write_text("k" * 64)
    return f"--auth-token=jwt,sign-method=HS256,priv-key={key},ttl=1h"
