"""Nothing of a Secret but its names is shown without a request, whatever its shape."""

import json
from random import Random

from kvorum.console.values import Value
from kvorum.ops.keys.kubernetes import decode, flatten, is_object, is_secret, to_serializable
from kvorum.ops.keys.kubernetes_schema import MAGIC
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.wire import delimited
from tests.support.seeds import SEED, seeds

TEXT = "sesame"
ANNOTATIONS = ("openshift.io/token-secret.value", "kapp.k14s.io/original", "note", "kind")


def field(number: int, *parts: bytes) -> bytes:
    tag = number << 3 | 2
    return delimited(bytes([tag] if tag < 128 else [tag & 127 | 128, tag >> 7]), b"".join(parts))


def json_secret(random: Random) -> bytes:
    def content() -> object:
        return random.choice([{random.choice(ANNOTATIONS): TEXT}, {"a": [TEXT]}, [TEXT], TEXT])

    metadata = {"name": "shown", "annotations": content()}
    fields = {name: content() for name in random.sample(("data", "stringData", "future"), 2)}
    return json.dumps(
        {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, **fields}
    ).encode()


def protobuf_secret(random: Random) -> bytes:
    entry = field(1, random.choice(ANNOTATIONS).encode()) + field(2, TEXT.encode())
    metadata = field(1, b"shown") + field(12, entry) + field(99, entry) * random.randrange(2)
    body = field(1, metadata) + field(random.choice((2, 4, 42)), entry)
    type_meta = field(1, random.choice((b"v1", b"v2"))) + field(2, b"Secret")
    return MAGIC + field(1, type_meta) + field(2, body)


def test_secret_of_any_shape_shows_its_content_only_on_request() -> None:
    for seed in seeds(200):
        random = Random(seed)
        value = random.choice((json_secret, protobuf_secret))(random)
        document = decode(kv := KeyValue(key=b"/elsewhere", value=value))
        for text in (
            json.dumps(to_serializable(document, secrets=False)),
            str(flatten(document)),
            Value(kv, reveal=False).render("kubernetes"),
        ):
            assert "shown" in text
            assert TEXT not in text
        revealed = json.dumps(to_serializable(document, secrets=True))
        assert revealed.count(TEXT) == value.count(TEXT.encode())


def test_truncated_json_secret_is_hidden() -> None:
    kv = KeyValue(key=b"/elsewhere", value=json_secret(Random(SEED))[:-1])
    assert is_secret(kv)
    assert TEXT not in Value(kv, reveal=False).render("kubernetes")


def test_annotations_of_other_kinds_are_shown() -> None:
    pod = {"kind": "Pod", "metadata": {"annotations": {"note": "Secret"}}}
    assert decode(KeyValue(value=json.dumps(pod).encode())) == pod


def test_value_without_a_kind_is_hidden_by_a_secrets_key() -> None:
    for value in (b"packed " + TEXT.encode(), json.dumps({"data": TEXT}).encode(), b'["sesame"]'):
        document = decode(KeyValue(key=b"/any/registry/secrets/shop/db", value=value))
        assert TEXT not in json.dumps(to_serializable(document, secrets=False))
        assert TEXT in json.dumps(to_serializable(document, secrets=True))
        assert TEXT in json.dumps(decode(KeyValue(key=b"/app/secrets/db", value=value)))


def test_json_of_an_application_is_neither_an_object_nor_a_secret() -> None:
    manifest = {"apiVersion": "v1", "kind": "Invoice", "metadata": {"uid": "a1"}}
    for document in (manifest, {"kind": "Secret", "title": "Santa"}):
        kv = KeyValue(key=b"/app/a", value=json.dumps(document).encode())
        assert (is_object(kv), is_secret(kv)) == (False, False)
    assert is_object(KeyValue(key=b"/registry/a.b/invoices/a", value=json.dumps(manifest).encode()))
