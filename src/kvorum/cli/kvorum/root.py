"""The command tree of `kvorum`."""

import sys

from kvorum.cli.shared.cobra import VERSION_FLAG, Group

NAME = "kvorum"

_HERE = "kvorum.cli.kvorum.root"
_COMMANDS = "kvorum.cli.kvorum.commands"

ROOT = Group(
    NAME,
    "Operate etcd clusters: backups, maintenance, membership, upgrades and diagnostics",
    {
        "backup": f"{_COMMANDS}.backup:backup",
        "completion": "kvorum.cli.shared.completion:completion",
        "console": f"{_COMMANDS}.console:console",
        "defrag": f"{_COMMANDS}.defrag:defrag",
        "deploy": f"{_HERE}:DEPLOY",
        "doctor": f"{_COMMANDS}.doctor:doctor",
        "help": "kvorum.cli.shared.program:help_command",
        "keys": f"{_HERE}:KEYS",
        "local-cluster": f"{_COMMANDS}.local_cluster:local_cluster"
        if sys.platform == "linux"
        else "kvorum.cli.shared.cobra:unavailable",
        "member": f"{_HERE}:MEMBER",
        "migrate": f"{_COMMANDS}.upgrade.migrate:migrate",
        "pki": f"{_HERE}:PKI",
        "pod": f"{_HERE}:POD",
        "recover-quorum": f"{_COMMANDS}.recover_quorum:recover_quorum",
        "restore": f"{_COMMANDS}.restore:restore",
        "upgrade": f"{_HERE}:UPGRADE",
        "version": "kvorum.cli.shared.program:version",
    },
    in_full=frozenset({"pod"}),
    usage_on_stderr=True,
    is_own=True,
)

ROOT.flags.append(VERSION_FLAG)

DEPLOY = Group(
    "deploy",
    "Generate systemd units, Kubernetes manifests, alerts and a dashboard",
    {
        "Containerfile": f"{_COMMANDS}.deploy.member:containerfile",
        "alerts.yaml": f"{_COMMANDS}.deploy.monitoring:alerts",
        "dashboard.json": f"{_COMMANDS}.deploy.monitoring:dashboard",
        "etcd.service": f"{_COMMANDS}.deploy.member:etcd_service",
        "etcd.yaml": f"{_COMMANDS}.deploy.member:etcd_yaml",
        "kvorum-backup.service": f"{_COMMANDS}.deploy.jobs:backup_service",
        "kvorum-backup.yaml": f"{_COMMANDS}.deploy.jobs:backup_yaml",
        "kvorum-defrag.service": f"{_COMMANDS}.deploy.jobs:defrag_service",
        "kvorum-defrag.timer": f"{_COMMANDS}.deploy.jobs:defrag_timer",
        "kvorum-defrag.yaml": f"{_COMMANDS}.deploy.jobs:defrag_yaml",
    },
    word="FILE",
)
"""Each subcommand is named after its file in `deploy/`."""

KEYS = Group(
    "keys",
    "Inspect key sizes, hot keys and history; roll back, undelete, export or import keys",
    {
        "busy": f"{_COMMANDS}.keys.busy:busy",
        "diff": f"{_COMMANDS}.keys.inspect:diff",
        "export": f"{_COMMANDS}.keys.export:export",
        "history": f"{_COMMANDS}.keys.inspect:history",
        "import": f"{_COMMANDS}.keys.export:import_",
        "rollback": f"{_COMMANDS}.keys.rollback:rollback",
        "top": f"{_COMMANDS}.keys.inspect:top",
        "tree": f"{_COMMANDS}.keys.inspect:tree",
        "undelete": f"{_COMMANDS}.keys.undelete:undelete",
    },
)

MEMBER = Group(
    "member",
    "List, add, remove and replace the members of a running cluster",
    {
        "add": f"{_COMMANDS}.member.changes:add",
        "list": f"{_COMMANDS}.member.list:list_members",
        "remove": f"{_COMMANDS}.member.changes:remove",
        "replace": f"{_COMMANDS}.member.changes:replace",
        "scale": f"{_COMMANDS}.member.changes:scale",
    },
)

PKI = Group(
    "pki",
    "Issue, renew and revoke TLS certificates for servers, peers and clients",
    {
        "init": f"{_COMMANDS}.pki.ca:init",
        "issue": f"{_COMMANDS}.pki.issue:issue",
        "renew": f"{_COMMANDS}.pki.ca:renew",
        "revoke": f"{_COMMANDS}.pki.ca:revoke",
        "rotate-ca": f"{_COMMANDS}.pki.ca:rotate_ca",
        "show": f"{_COMMANDS}.pki.show:show",
    },
)

POD = Group(
    "pod",
    "Run in the Pods of the Helm chart",
    {name: f"{_COMMANDS}.pod:{name}" for name in ("certificates", "run")},
)

UPGRADE = Group(
    "upgrade",
    "Check and run a rolling upgrade",
    {
        "check": f"{_COMMANDS}.upgrade.check:check",
        "run": f"{_COMMANDS}.upgrade.run:run",
    },
)
