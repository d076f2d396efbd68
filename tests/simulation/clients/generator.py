"""Makes random requests from the protobuf descriptors, so that a new field is set too.

A field's value comes from the method with its name, or else from its type.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor

from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.model.model_auth import READ, ROOT, WRITE
from tests.simulation.model.model_keys import COMPARE_TARGETS, FROM_KEY, holds
lazy from tests.simulation.cluster import Simulation

PLAIN_KEYS = [b"k%d" % number for number in range(8)]
AWKWARD_KEYS = [
    *(b"k", b"k\0", b"k\0\0", b"k\0\0\0\0", b"k1", b"k1\0", b"k1/", b"k1/a", b"k10", b"k1\xff"),
    *(b"k4", b"k\xff", b"k\xff\xff", b"l", b"l\0", b"m" * 200, b"z", b"\xff", b"\xff\xff"),
]
KEY_SETS = (
    PLAIN_KEYS[:3],
    PLAIN_KEYS,
    AWKWARD_KEYS,
    [*AWKWARD_KEYS, *(b"k2/%02d" % number for number in range(40))],
)
"""No key is below `k`: those belong to other clients."""
USERS = (ROOT, b"app", b"ops")
ROLES = (b"app", b"ops", b"shared")
PASSWORDS = (b"secret", b"other")
NESTING_MAX = 2
Span = tuple[bytes, bytes]
CHANCES = {
    **dict.fromkeys(("key", "name", "user", "role", "password", "perm", "permType"), 1.0),
    **dict.fromkeys(("value", "ID", "TTL", "success", "target"), 1.0),
    **dict.fromkeys(("range_end", "compare", "failure", "result", "keys"), 0.6),
    **dict.fromkeys(("prev_kv", "serializable", "revision", "limit", "start_revision"), 0.35),
    **dict.fromkeys(("sort_order", "sort_target", "progress_notify", "fragment"), 0.3),
    "hashedPassword": 0.0,
}
"""How often a field is set. For any other, a seed draws the chance."""


@dataclass
class Vocabulary:
    """What the clients of one seed choose from."""

    keys: list[bytes]
    value_bytes: int = 0
    option_chance: float = 0.1
    has_fixed_members: bool = False
    leases: list[int] = field(default_factory=list)
    """The IDs that they have asked for or got. Other leases belong to other clients."""


class Generator:
    """Args:
    user: whose requests they are. Only root names ranges that end before they start, because
        etcd's permission check of those depends on the shape of a tree.
    """

    def __init__(self, sim: Simulation, rng: Random, words: Vocabulary, user: bytes) -> None:
        self.sim, self.rng, self.words, self.user = sim, rng, words, user
        self.model = sim.oracle.model

    def flip(self, chance: float = 0.5) -> bool:
        return self.rng.random() < chance

    def message(self, kind: Any, **fixed: Any) -> Any:
        return kind(**self.fields(kind.DESCRIPTOR, fixed, 0))

    def fields(self, message: Descriptor, fixed: dict[str, Any], depth: int) -> dict[str, Any]:
        values = dict(fixed)
        for one in message.fields:
            chance = CHANCES.get(one.name, self.words.option_chance)
            if one.name not in values and not one.containing_oneof and self.flip(chance):
                values[one.name] = self._field(one, values, depth)
        if finish := getattr(self, f"_finish_{message.name}", None):
            finish(message, values, depth)
        if "range_end" in values and self.flip(0.004):
            values["key"] = b"" if message.name != "WatchCreateRequest" or self.flip() else b"\0"
        return values

    def _field(self, one: FieldDescriptor, values: dict[str, Any], depth: int) -> Any:
        if one.is_repeated:
            count = self.rng.choice((1, 1, 1, 2, 2, 3, 3, 7 if self.flip(0.2) else 0))
            items = [self._value(one, values, depth) for _ in range(count)]
            return self._related(one.message_type, items, depth) if one.message_type else items
        return self._value(one, values, depth)

    def _related(self, message: Descriptor, items: list[Any], depth: int) -> list[Any]:
        """Give some items the range of the one before: a cache must still tell them apart."""
        for at in range(1, len(items)):
            if "range_end" in items[at - 1] and self.flip(0.4):
                span = {name: items[at - 1][name] for name in ("key", "range_end")}
                items[at] = self.fields(message, span, depth)
        return items

    def _value(self, one: FieldDescriptor, values: dict[str, Any], depth: int) -> Any:
        if one.name == "range_end":
            return self.range_end(values["key"])
        if one.name == "name":
            return self.role() if "Role" in one.containing_type.name else self.user_name()
        if one.name.endswith("revision"):
            return self.revision()
        if choose := getattr(self, _CHOOSERS.get(one.name, ""), None):
            return choose()
        if one.message_type:
            return self.fields(one.message_type, {}, depth)
        if one.enum_type:
            return self.rng.choice(one.enum_type.values).number
        if one.type == one.TYPE_BOOL:
            return True
        if one.type in {one.TYPE_BYTES, one.TYPE_STRING}:
            return "text" if one.type == one.TYPE_STRING else self.key()
        return self.rng.choice((1, 1, 2, 3, 5, 20))

    # Fields that depend on each other.

    def _finish_RequestOp(self, message: Descriptor, values: dict[str, Any], depth: int) -> None:
        weights = {"request_put": 3, "request_range": 3, "request_txn": depth < NESTING_MAX}
        (one,) = self.rng.choices(message.fields, [weights.get(f.name, 1) for f in message.fields])
        if self.flip(0.998):
            values[one.name] = self.fields(one.message_type, {}, depth + 1)

    def _finish_Compare(self, _: Descriptor, values: dict[str, Any], __: int) -> None:
        """The operand is the key's own, or next to it. Now and then it is for another target."""
        name = COMPARE_TARGETS[values["target"]]
        name = self.rng.choice(COMPARE_TARGETS) if self.flip(0.03) else name
        kv = self.model.keys[-1].get(values["key"])
        if name == "value":
            values[name] = kv.value if kv and self.flip(0.7) else self.value()
        else:
            values[name] = (getattr(kv, name) if kv else 0) + self.rng.choice((0, 0, 0, 1, -1))
        if self.flip(0.5):  # or the first would mostly fail, and hide the others
            keys, results = self.model.keys[-1], rpc.Compare.CompareResult.values()
            true = [one for one in results if holds(rpc.Compare(**values | {"result": one}), keys)]
            values["result"] = self.rng.choice(true or results)

    def _finish_PutRequest(self, _: Descriptor, values: dict[str, Any], __: int) -> None:
        for name in ("value", "lease"):
            if values.get(f"ignore_{name}") and self.flip(0.95):
                values.pop(name, None)

    # Values.

    def key(self) -> bytes:
        return self._mostly_permitted(lambda: (self.rng.choice(self.words.keys), b""))[0]

    def range_end(self, key: bytes) -> bytes:
        return self._mostly_permitted(lambda: (key, self._any_range_end(key)))[1]

    def _mostly_permitted(self, draw: Callable[[], Span]) -> Span:
        """A request that is denied for two reasons would hide a missing check of either."""
        auth, span = self.model.now.auth, draw()
        if self.user != ROOT and auth.enabled and self.flip(0.85):
            for _ in range(6):
                if any(auth.permits(self.user, access, *span) for access in (READ, WRITE)):
                    break
                span = draw()
        return span

    def _any_range_end(self, key: bytes) -> bytes:
        other = self.key()
        ends = [FROM_KEY, key + b"\0", key + b"\xff", max(key, other) + b"\0", b"l", other]
        end = self.rng.choice(ends)
        is_empty = FROM_KEY < end <= key
        return FROM_KEY if is_empty and (self.user != ROOT or self.flip(0.8)) else end

    def value(self) -> bytes:
        if self.flip(0.03):
            return b""
        size = self.rng.randint(0, self.words.value_bytes)
        return (b"%d" % self.sim.unique()).ljust(size, b".")

    def revision(self) -> int:
        """Return one near an end of the history, or within it."""
        now = self.model.now
        ends = (now.compacted - 1, now.compacted, now.revision - 1, now.revision, now.revision + 1)
        within = self.rng.randint(self.model.oldest(now), now.revision)
        return max(1, self.rng.choice(ends) if self.flip(0.4) else within)

    def lease(self) -> int:
        known = self.words.leases
        live = self.flip(0.85) and [one for one in known if one in self.model.now.leases]
        return self.rng.choice(live or known[-4:] or [0])

    def user_name(self) -> bytes:
        return self.rng.choices(USERS, (1, 3, 3))[0]

    def role(self) -> bytes:
        return self.rng.choice(ROLES)

    def password(self) -> bytes:
        return self.rng.choice(PASSWORDS)


_CHOOSERS = {"ID": "lease", "user": "user_name"} | {
    name: name for name in ("key", "value", "lease", "role", "password")
}
