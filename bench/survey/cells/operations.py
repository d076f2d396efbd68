"""The other `kvorum` commands. Those that would wait for an operator make a dry run."""

import threading
from functools import cache

from tests.support.servers import free_port

from bench.survey.cell import growth, growth_table, table
from bench.survey.data import holding
from bench.survey.shapes import SIZE, pairs
from bench.survey.side import QUICK_ELECTION

NEW_PEER = "http://127.0.0.1:{port}"
COMMANDS = {
    "doctor": "doctor --compare-data --sample-time=0s",
    "defrag": "defrag --cluster",
    "member-list": "member list",
    "member-add": f"member add m4 --peer-url={NEW_PEER} --dry-run",
    "member-replace": f"member replace m3 --name=m4 --peer-url={NEW_PEER} --dry-run",
    "member-remove": "member remove m3 --dry-run",
    "member-scale": "member scale 1 --dry-run",
    "migrate": "migrate --dry-run",
    "upgrade-check": "upgrade check",
    "upgrade-run": "upgrade run --dry-run",
}
NOT_CHECKED = 4
"""The exit code of a dry run that cannot see a member's files."""
PKI = {
    "issue": "issue peer {names} --overwrite",
    "renew": "renew --new-key --days-left=400",
    "show": "show {files}",
    "revoke": "revoke {files}",
    "revoke-one": "revoke {first}",
    "rotate-ca": "rotate-ca trust; rotate-ca renew; rotate-ca finish",
}


@cache
def cluster(stock, count):
    members = stock.new_cluster(3, QUICK_ELECTION)
    for member in members:
        member.server.start()
    for member in members:
        member.wait_ready().server.wait_versions()
    members[0].fill(pairs("deep", count))
    return members[0]


@growth_table(
    {f"kvorum/{name}": ("3 members with N deep keys", line) for name, line in COMMANDS.items()},
    size=SIZE,
)
def on_cluster(line, side, count):
    words = line.format(port=free_port()).split()
    return side.run("kvorum", *words, cluster(side.stock, count).flag, exits=(0, NOT_CHECKED))


@growth_table(
    {
        "kvorum/doctor-data-dir": ("a stopped member with N binary keys", "doctor"),
        "kvorum/recover-quorum": ("a stopped member with N binary keys", "recover-quorum"),
    },
    size=SIZE,
)
def on_directory(command, side, count):
    with holding(side.stock, pairs("binary", count)) as member:
        member.server.terminate()
        return side.run("kvorum", command, f"--data-dir={member.server.data_dir}", member.flag)


@growth("keys/busy", "sample 2 s, in which N wide keys are written", size=SIZE)
def busy(side, count):
    with side.stock.member() as member:
        writer = threading.Timer(0.5, member.fill, [pairs("wide", count)])
        writer.start()
        try:
            return side.run("kvorum", "keys", "busy", "--seconds=2", member.flag)
        finally:
            writer.join()


@growth_table({f"pki/{name}": ("N certificates", lines) for name, lines in PKI.items()}, size=20)
def pki(lines, side, count):
    folder, names = side.new_folder(), [f"m{number}" for number in range(count)]
    with side.free():
        side.run("kvorum", "pki", "init", f"--dir={folder}")
        side.run("kvorum", "pki", "issue", "peer", *names, f"--dir={folder}")
    files = " ".join(f"{folder}/{name}.crt" for name in names)
    flags = [] if lines.startswith("show") else [f"--dir={folder}"]
    steps = lines.format(names=" ".join(names), files=files, first=files.split()[0]).split(";")
    return all(side.run("kvorum", "pki", *step.split(), *flags) for step in steps)


@growth_table(
    {
        "kvorum/deploy": ("the unit of one of N members", "etcd.service"),
        "kvorum/deploy-pod": ("the Pod of one of N members", "etcd.yaml"),
    },
    size=1,
)
def deploy(file, side, count):
    members = (f"m{number}=192.0.2.{number + 1}" for number in range(count))
    return side.run("kvorum", "deploy", file, *members, "--name=m0")


@table(
    {
        "kvorum/version": ("stock: etcdctl version", ["version"]),
        "kvorum/completion": ("stock: etcdctl completion", ["completion", "bash"]),
    },
    kind="nearest",
)
def without_cluster(words, side):
    return bool(side.run("etcdctl" if side.is_stock else "kvorum", *words))
