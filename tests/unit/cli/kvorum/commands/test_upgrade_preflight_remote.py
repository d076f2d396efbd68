"""The configuration checks of a member on another machine, of which only the flags are known."""

from types import SimpleNamespace

from kvorum.cli.kvorum.commands.upgrade.preflight import check_member, check_release
from kvorum.ops.maintenance.target import Target
from kvorum.ops.status.implementation import KVORUM
from kvorum.proto.rpc_pb2 import StatusResponse
from kvorum.proto.versions import Version
from tests.support.cases import for_each

MEMBER = SimpleNamespace(label="m1", status=StatusResponse(version="3.5.26"))
ETCD = "python3.13 -X utf8 -I /opt/kvorum/bin/etcd"
OPEN = "--listen-client-urls=http://10.0.0.1:2379 --client-cert-auth"


@for_each(
    "case",
    [
        (f"{ETCD} --leave-format=etcd", "-leave-format"),
        (f"{ETCD} --format-on-stop=etcd", "-format-on-stop"),
        (f"{ETCD} --config-file=/etc/etcd.yml --frontend-workers 2", "-frontend-workers"),
        (f"{ETCD} {OPEN}", "--client-cert-auth has no effect"),
        (f"{ETCD} --config-file=/etc/etcd.yml --client-cert-auth", ""),
        (f"{ETCD} --listen-client-urls=https://10.0.0.1:2379", ""),  # variables have the rest
        (f"{ETCD} --enable-v2=false", ""),  # a variable has the version
        ("python3 app.py --port=80", ""),
        (f"/usr/bin/etcd {OPEN}", ""),
    ],
)
def test_upgrade_blocks_only_on_what_the_flags_prove(case):
    line, named = case
    findings = list(check_release(MEMBER, line.split(), None))
    assert [(named in one.problem, one.blocks) for one in findings] == [(True, True)] * bool(named)


def test_migration_blocks_a_member_that_would_ignore_a_check():
    words, target = ["etcd", *OPEN.split()], Target(Version(3, 5), KVORUM)
    (finding,) = check_member(MEMBER, target, words, None, "", [])
    assert finding.blocks
    assert "--client-cert-auth has no effect" in finding.problem
