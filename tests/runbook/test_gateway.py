"""The API over HTTP/1.1 with curl.

Promise T5: docs/facts/promises.md, "Programs".
Promise U9 has the prefix of older versions.
"""

import base64
import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

import pytest

from tests.support.commands import output_of
from tests.support.ops_cli import answer_of
from tests.support.programs import run_program
from tests.support.servers import Server, start_server

pytestmark = pytest.mark.skipif(shutil.which("curl") is None, reason="no curl")

CURL = ("curl", "--silent", "--show-error", "--http1.1", "-L")
GATEWAY_PAGE = Path(__file__).parents[2] / "docs/program/json-gateway.md"


def curl(server: Server, path: str, body: str) -> dict[str, Any]:
    """curl -L http://localhost:2379/v3/… -X POST -d '{…}'"""
    done = run_program(*CURL, f"{server.client_url}{path}", "-X", "POST", "-d", body, check=True)
    return dict(json.loads(done.stdout))


def test_T5_gateway_puts_gets_and_deletes(server: Server) -> None:
    """foo is Zm9v, bar is YmFy, fop is Zm9w."""
    put = curl(server, "/v3/kv/put", '{"key": "Zm9v", "value": "YmFy"}')
    assert set(put) == {"header"}
    assert set(put["header"]) == {"cluster_id", "member_id", "revision", "raft_term"}
    assert output_of(f"--endpoints={server.target}", "get", "foo") == "foo\nbar\n"
    for body in ('{"key": "Zm9v"}', '{"key": "Zm9v", "range_end": "Zm9w"}'):
        found = curl(server, "/v3/kv/range", body)
        assert found["count"] == "1"  # 64 bits are strings in JSON
        assert (found["kvs"][0]["key"], found["kvs"][0]["value"]) == ("Zm9v", "YmFy")
    assert curl(server, "/v3/kv/deleterange", '{"key": "Zm9v"}')["deleted"] == "1"
    assert "kvs" not in curl(server, "/v3/kv/range", '{"key": "Zm9v"}')


def test_T5_manuals_curl_commands_print_documented_output(server: Server) -> None:
    """Each `$ curl …/v3/…` of docs/program/json-gateway.md prints the output shown there."""
    shown = re.findall(
        r"^\$ curl (http://127\.0\.0\.1:2379/v3/\S+) -d '(.*)'\n(\{.*\})$",
        GATEWAY_PAGE.read_text(),
        re.MULTILINE,
    )
    assert len(shown) == 2
    for url, body, answer in shown:
        path = url.removeprefix("http://127.0.0.1:2379")
        told = curl(server, path, body)
        expected = json.loads(answer.replace("…", ""))
        told["header"] = expected["header"]  # ids and revisions are another cluster's
        for pair, other in zip(told.get("kvs", []), expected.get("kvs", []), strict=True):
            pair.update({name: other[name] for name in other if name.endswith("revision")})
            pair["version"] = other["version"]
        assert told == expected


def test_keys_busy_counts_gateway_writes() -> None:
    with start_server("kvorum") as server, ThreadPoolExecutor(1) as pool:
        looking = pool.submit(
            answer_of, "keys", "busy", f"--endpoints={server.target}", "--seconds=2"
        )
        body = json.dumps({"key": base64.b64encode(b"/by/json").decode(), "value": ""})
        while not looking.done():
            assert "revision" in server.request("/v3/kv/put", body).text
            wait([looking], timeout=0.05)
        (key,) = looking.result()["keys"]
        assert (key["name"], key["writes"] > 0) == ("/by/json", True)


def test_large_json_body_means_the_same_as_a_small_one():
    calls = {
        "role/add": {"name": "r"},
        "role/grant": {"name": "r", "perm": {"key": "YQ=="}},
        "user/add": {"name": "u", "password": "p"},
        "user/changepw": {"name": "u", "password": "q"},
        "user/grant": {"user": "u", "role": "r"},
        "user/get": {"name": "u"},
    }
    with start_server() as member:
        for path, body in calls.items():
            response = member.request(f"/v3/auth/{path}", json.dumps(body) + " " * 40_000)
            assert response.status == 200, response.text
        assert json.loads(response.text)["roles"] == ["r"]
