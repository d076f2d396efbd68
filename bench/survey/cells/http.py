"""The JSON gateway, the metrics and the probes."""

import json
import re
from contextlib import closing

from bench.survey.cell import cell
from bench.survey.data import APP, EVENTS, HISTORY, as_json, digest, filled, shared, text


@cell("json/put-and-get", "a put and a get, 200 times")
def put_and_get(side):
    with side.cpu(member := shared(side)):
        for n in range(200):
            member.http("/v3/kv/put", as_json({"key": b"/json", "value": text(n)}))
            body = member.http("/v3/kv/range", as_json({"key": b"/json"}))
    return json.loads(body)["kvs"][0]["value"]


@cell("json/range-50k", "50,000 keys")
def large_range(side):
    with side.cpu(member := filled(side)):
        body = member.http("/v3/kv/range", as_json(APP))
    return digest(json.loads(body)["kvs"])


@cell("json/txn-128-puts", "a transaction of 128 puts, 20 times")
def transaction(side):
    puts = [
        {"request_put": as_json({"key": b"/json/%d" % n, "value": text(n)})} for n in range(128)
    ]
    with side.cpu(member := shared(side)):
        bodies = [member.http("/v3/kv/txn", {"success": puts}) for _ in range(20)]
    return [len(json.loads(body)["responses"]) for body in bodies]


@cell("json/watch-60k", "a history of 60,000 events")
def watch(side):
    member, events = filled(side), []
    with closing(member.web), side.cpu(member):
        member.web.request("POST", "/v3/watch", json.dumps({"create_request": as_json(HISTORY)}))
        response = member.web.getresponse()
        while len(events) < EVENTS:
            events += json.loads(response.readline())["result"].get("events", [])
    return digest(events)


@cell("http/metrics", "/metrics, 30 times")
def metrics(side):
    with side.cpu(member := filled(side)):
        bodies = [member.http("/metrics") for _ in range(30)]
    return [re.findall(rb"\netcd_debugging_mvcc_keys_total (\S+)", body) for body in bodies]


@cell("http/probes", "/health, /readyz and /version on new connections, 100 times")
def probes(side):
    with side.cpu(member := filled(side)):
        for _ in range(100):
            bodies = [member.server.request(one).body for one in ("/health", "/readyz", "/version")]
    return bodies[:2]
