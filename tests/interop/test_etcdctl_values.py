"""Values of every kind are printed by our etcdctl as by stock's, in every form."""

import asyncio
import unicodedata
from collections.abc import Iterator
from random import Random

import pytest

from kvorum.client import Client
from tests.support.commands import OURS
from tests.support.programs import run_program
from tests.support.seeds import SEED
from tests.support.servers import start_server
from tests.support.stock import require_stock_35

RANDOM_VALUES_COUNT = 200
HARD_CHARACTERS = 'ab"\\`$<>&\n\t\x00\x7f\xe9\u200b\u65e5\U0001f600\u0301\ufffd\u2028'


def values(random: Random) -> Iterator[bytes]:
    yield bytes(range(256))
    for start in range(0, 0x110000, 0x1000):
        block = (chr(code) for code in range(start, start + 0x1000) if not 0xD800 <= code < 0xE000)
        yield "".join(filter(known_to_both, block)).encode()
    for _ in range(RANDOM_VALUES_COUNT):
        yield random.randbytes(random.randrange(40))
    for _ in range(RANDOM_VALUES_COUNT):
        text = "".join(random.choices(HARD_CHARACTERS, k=random.randrange(20))).encode()
        yield text[: random.randrange(len(text) + 1)]


def known_to_both(character: str) -> bool:
    """Stock's Go has Unicode 13, our Python may have a newer one; what 3.2 had is in every one."""
    return unicodedata.ucd_3_2_0.category(character) != "Cn"


async def fill(endpoint: str) -> None:
    async with Client([endpoint]) as client:
        for number, value in enumerate(values(Random(SEED))):
            await client.kv.put(b"v%05d" % number, value)


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with start_server("stock") as server:
        asyncio.run(fill(server.target))
        yield server.target


@pytest.mark.parametrize(
    "flags",
    ["", "--hex", "-w=fields", "-w=json", "-w=protobuf", "--print-value-only", "--keys-only"],
)
def test_value_output_matches_stock(endpoint: str, flags: str) -> None:
    words = [f"--endpoints={endpoint}", "get", "v", "--prefix", *flags.split()]
    stock, ours = (
        run_program(*client, *words, check=True, text=False).stdout
        for client in ((str(require_stock_35().etcdctl),), OURS)
    )
    assert len(stock) > 1000
    assert stock == ours


@pytest.mark.parametrize(
    "flag",
    [
        "--limit=99999999999999999999x",
        "--limit=99999999999999999999__",
        "--limit=9999999999999999999x",
        "--limit=0_",
        "--limit=-0x",
        "--limit=+_5",
        "--limit=5\u200b",
        f"--limit={'1' * 5000}",
        "--command-timeout=99999999999999999999",
        "--command-timeout=9999999h5",
        '--command-timeout=5"',
        "--command-timeout=5\x7f",
        "--command-timeout=5\u200b",
        f"--command-timeout={'1' * 5000}s",
    ],
    ids=lambda flag: ascii(flag)[:40],
)
def test_invalid_flag_errors_match_stock(flag: str) -> None:
    stock, ours = (
        run_program(*client, "get", "k", flag, text=False)
        for client in ((str(require_stock_35().etcdctl),), OURS)
    )
    assert b"invalid argument" in stock.stderr
    assert (ours.returncode, ours.stderr) == (stock.returncode, stock.stderr)
