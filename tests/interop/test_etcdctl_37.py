"""At a member of 3.7 our etcdctl prints what 3.7's does."""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.programs import run_program
from tests.support.servers import free_port
from tests.support.stock import StockEtcd, require_stock, start_stock_etcd

pytestmark = pytest.mark.extended

READS = (
    "member list -w table",
    "member list -w json --hex",
    "endpoint --cluster status -w table",
    "endpoint --cluster hashkv -w table",
    "endpoint --cluster health -w table",
    "watch a --rev=1 -w json",  # compacted
    "watch b a -w json",  # refused
    "watch a --rev=4 -w json -- false",
    "get --stream --prefix job/ --sort-by=VALUE",
    "get --stream --prefix job/ --sort-by=MODIFY --keys-only",
)


@pytest.fixture(scope="module")
def member() -> Iterator[StockEtcd]:
    with start_stock_etcd(require_stock("3.7")) as started:
        for key, value in (("job/b", "2"), ("job/a", "3"), ("a", "1"), ("job/c", "1")):
            started.etcdctl("put", key, value)
        started.etcdctl("compact", "3", "--physical")
        started.server.wait_versions()
        yield started


def output(program: str, *words: str, of: StockEtcd | None = None) -> str:
    """Run stock's program, or without `of` ours."""
    command = [str(of.bin_dir / program)] if of else [sys.executable, "-m", f"kvorum.cli.{program}"]
    return run_program(*command, *words).stdout


@pytest.mark.parametrize("line", READS)
def test_etcdctl_output_equals_3_7(line: str, member: StockEtcd) -> None:
    words = f"--endpoints={member.client_url}", *line.split()
    ours, stock = output("etcdctl", *words), output("etcdctl", *words, of=member)
    if "health" in line:  # the latency and its width differ
        ours, stock = (re.sub(r"[0-9.]+[mµ]?s|[ ─]", "", text) for text in (ours, stock))
    assert ours == stock != ""


def test_etcdutl_table_equals_3_7(member: StockEtcd, tmp_path: Path) -> None:
    member.etcdctl("snapshot", "save", f"{tmp_path}/db")
    words = "snapshot", "status", f"{tmp_path}/db", "--write-out=table"
    assert output("etcdutl", *words) == output("etcdutl", *words, of=member) != ""


def test_member_changes_print_hex_ids_as_3_7() -> None:
    with start_stock_etcd(require_stock("3.7")) as member:
        flags = f"--endpoints={member.client_url}", "--hex", "--write-out=json", "member"
        shown = []
        for of in (None, member):
            # An ID is a hash of the URL and the current second, and cannot be used twice.
            url = f"http://127.0.0.1:{free_port()}"
            urls = f"--peer-urls={url}"
            added = output("etcdctl", *flags, "add", "new", "--learner", urls, of=of)
            new_id = json.loads(added)["member"]["ID"]
            updated = output("etcdctl", *flags, "update", new_id, urls, of=of)
            removed = output("etcdctl", *flags, "remove", new_id, of=of)
            texts = (re.sub(f"{new_id}|{url}\\b", "new", one) for one in (added, updated, removed))
            responses = list(map(json.loads, texts))
            for response in responses:
                response["members"].sort(key=lambda one: one["ID"])
            shown.append(json.dumps(responses))
        assert shown[0] == shown[1]
