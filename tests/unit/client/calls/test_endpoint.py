from collections import Counter
from random import Random

import pytest

from kvorum.client.calls.endpoint import EndpointRing, TlsUse, parse_endpoint
from kvorum.errors import ConfigError
from tests.support.cases import for_each
from tests.support.seeds import seeds


@for_each(
    ("text", "target", "tls"),
    [
        ("127.0.0.1:2379", "127.0.0.1:2379", TlsUse.IF_CONFIGURED),
        ("http://127.0.0.1:2379", "127.0.0.1:2379", TlsUse.NEVER),
        ("http://127.0.0.1:2379/path", "127.0.0.1:2379", TlsUse.NEVER),
        ("https://etcd.example:2379", "etcd.example:2379", TlsUse.ALWAYS),
        ("https://[::1]:2379", "[::1]:2379", TlsUse.ALWAYS),
        ("unix:///run/etcd.sock", "unix:/run/etcd.sock", TlsUse.IF_CONFIGURED),
        ("unix://localhost:2379", "unix:localhost:2379", TlsUse.IF_CONFIGURED),
        (":2379", "127.0.0.1:2379", TlsUse.IF_CONFIGURED),
        ("HTTP://user:word@[127.0.0.1]:02379", "127.0.0.1:2379", TlsUse.NEVER),
        ("http://[fe80::1%25lo]:2379", "[fe80::1%lo]:2379", TlsUse.NEVER),
        ("[::]:2379", "localhost:2379", TlsUse.IF_CONFIGURED),
        ("dns:2379", "dns:///dns:2379", TlsUse.IF_CONFIGURED),
        ("unix:etcd.sock", "unix:etcd.sock", TlsUse.IF_CONFIGURED),
        ("unixs:///run/etcd.sock", "unix:/run/etcd.sock", TlsUse.ALWAYS),
    ],
)
def test_endpoint_is_parsed_as_in_etcd(text: str, target: str, tls: TlsUse) -> None:
    endpoint = parse_endpoint(text)
    assert (endpoint.target, endpoint.tls, endpoint.problem) == (target, tls, "")
    assert endpoint.text == text


@for_each(
    ("text", "problem"),
    [
        ("", "missing address"),
        ("127.0.0.1", "address 127.0.0.1: missing port in address"),
        ("[::1]", "address [::1]: missing port in address"),
        ("[::1", "address [::1: missing ']' in address"),
        ("::1:2379", "address ::1:2379: too many colons in address"),
        ("ftp://127.0.0.1:1", "address ftp://127.0.0.1:1: too many colons in address"),
        ("127.0.0.1:2379/", "lookup tcp/2379/: unknown port"),
        ("127.0.0.1:99999", "address 99999: invalid port"),
        ("127.0.0.1:-1", "address -1: invalid port"),
    ],
)
def test_undialable_address_has_gos_error(text: str, problem: str) -> None:
    assert parse_endpoint(text).problem == problem


def test_ring_rejects_empty_endpoints() -> None:
    with pytest.raises(ConfigError, match="no available endpoints"):
        EndpointRing([])


def test_comma_separated_string_equals_sequence() -> None:
    for texts in ("http://a:1,b:1", ["http://a:1", "b:1"]):
        ring = EndpointRing(texts)
        assert [endpoint.text for endpoint in ring.endpoints] == ["http://a:1", "b:1"]
    ring.replace("c:1")
    assert [endpoint.text for endpoint in ring.endpoints] == ["c:1"]
    with pytest.raises(ConfigError, match="no available endpoints"):
        ring.replace("")


def test_ring_failure_advances_and_wraps() -> None:
    ring = EndpointRing(["a:1", "b:1"])
    seen = []
    for _ in range(3):
        seen.append(ring.current.text)
        ring.failed(ring.current)
    assert seen == ["a:1", "b:1", "a:1"]


def test_repeated_failures_of_one_endpoint_advance_ring_once() -> None:
    ring = EndpointRing(["a:1", "b:1", "c:1"])
    first = ring.current
    for _ in range(100):
        ring.failed(first)
    assert ring.current.text == "b:1"


def test_arbitrary_endpoint_text_raises_no_traceback() -> None:
    chunks = (
        *(
            "http://",
            "HTTPS://",
            "unix:",
            "unixs://",
            "dns",
            "localhost",
            "127.0.0.1",
            "::1",
            "2379",
        ),
        *("[", "]", ":", ":", ":", "@", "/", "?", "#", "%", "%25", " ", "\0", "\n", "\udcff", "℀"),
        *("²", "+", "-", ".", "a" * 64, "9" * 5000, "http"),
    )
    counts = Counter[str]()
    for seed in seeds(5000):
        random = Random(seed)
        text = "".join(random.choices(chunks, k=random.randrange(6)))
        endpoint = parse_endpoint(text + random.choice(("", ":2379")))
        counts["problem" if endpoint.problem else "dialled"] += 1
        if not endpoint.problem:
            assert endpoint.target.isascii()
        if not (endpoint.problem or endpoint.target.startswith("unix:")):
            url = f"http://{endpoint.address.replace('%', '%25')}"
            assert parse_endpoint(url).target == endpoint.target
    print(counts)
    assert len(counts) == 2
