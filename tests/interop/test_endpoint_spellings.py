"""Spellings of one member's endpoint: our client reaches it with all that stock's etcdctl does."""

import subprocess
from collections import Counter
from random import Random

from kvorum.client import Client, ClientOptions, parse_endpoint
from tests.support.seeds import seeds
from tests.support.servers import start_server
from tests.support.stock import require_stock

SCHEMES = (" ", "", "", "http://", "http://", "HTTP://", "Http://", "http://user:word@", "http://@")
HOSTS = ("", "127.0.0.1", "[127.0.0.1]", "localhost", "LOCALHOST", "[localhost]", "[]", "0.0.0.0")
ODD_HOSTS = (
    "[::]",
    "[::ffff:127.0.0.1]",
    "[127.0.0.1",
    "127.0.0.1]",
    "[[127.0.0.1]]",
    "::",
    "127.0.0.1:",
)
PORTS = ("{}", "{}", "{}", "0{}", "+{}", "-{}", "{}0000")
TAILS = ("", "", "", "", "/", "/v3", "?a=b", "#c")


async def test_endpoint_parser_accepts_what_stock_dials() -> None:
    etcdctl, counts = require_stock("3.6") / "etcdctl", Counter[str]()
    with start_server() as server:
        for seed in seeds(20):
            random = Random(seed)
            parts = (SCHEMES, HOSTS * 2 + ODD_HOSTS, (":",), PORTS, TAILS)
            text = "".join(map(random.choice, parts)).format(server.client_port)
            if not parse_endpoint(text).problem:
                async with Client([text], options=ClientOptions(timeout_s=10)) as client:
                    assert (await client.kv.put(b"a", b"1")).header.revision > 1
                counts["reached"] += 1
                continue
            words = [
                etcdctl,
                f"--endpoints={text}",
                "--command-timeout=300ms",
                "--dial-timeout=300ms",
            ]
            done = subprocess.run([*words, "get", "a"], capture_output=True, check=False, env={})  # noqa: ASYNC221
            assert done.returncode, text
            counts["both fail"] += 1
    print(counts)
    assert counts["reached"] > 0
