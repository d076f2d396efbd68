"""The tree of commands."""

from __future__ import annotations

from kvorum.cli.shared.cobra import Group

NAME = "kvorum"

_HERE = "kvorum.cli.kvorum.root"
_COMMANDS = "kvorum.cli.kvorum.commands"

ROOT = Group(
    NAME,
    "Clusters of etcd members: what etcd's own programs do not do",
    {
        "backup": f"{_COMMANDS}.backup:backup",
        "completion": "kvorum.cli.shared.completion:completion",
        "defrag": f"{_COMMANDS}.defrag:defrag",
        "deploy": f"{_HERE}:DEPLOY",
        "doctor": f"{_COMMANDS}.doctor:doctor",
        "help": "kvorum.cli.shared.program:help_command",
        "keys": f"{_HERE}:KEYS",
        "local-cluster": f"{_COMMANDS}.local_cluster:local_cluster",
        "member": f"{_HERE}:MEMBER",
        "migrate": f"{_COMMANDS}.migrate:migrate",
        "pki": f"{_HERE}:PKI",
        "recover-quorum": f"{_COMMANDS}.recover_quorum:recover_quorum",
        "restore": f"{_COMMANDS}.restore:restore",
        "upgrade": f"{_HERE}:UPGRADE",
        "version": "kvorum.cli.shared.program:version",
    },
    usage_on_stderr=True,
    is_own=True,
)

DEPLOY = Group(
    "deploy",
    "Print files that run, back up and watch a cluster, filled in for yours",
    {
        "Containerfile": f"{_COMMANDS}.deploy_member:containerfile",
        "alerts.yaml": f"{_COMMANDS}.deploy_watching:alerts",
        "dashboard.json": f"{_COMMANDS}.deploy_watching:dashboard",
        "etcd.service": f"{_COMMANDS}.deploy_member:etcd_service",
        "etcd.yaml": f"{_COMMANDS}.deploy_member:etcd_yaml",
        "kvorum-backup.service": f"{_COMMANDS}.deploy_jobs:backup_service",
        "kvorum-backup.yaml": f"{_COMMANDS}.deploy_jobs:backup_yaml",
        "kvorum-defrag.service": f"{_COMMANDS}.deploy_jobs:defrag_service",
        "kvorum-defrag.timer": f"{_COMMANDS}.deploy_jobs:defrag_timer",
        "kvorum-defrag.yaml": f"{_COMMANDS}.deploy_jobs:defrag_yaml",
    },
    word="FILE",
)
"""Each is called like its file in `deploy/`."""

KEYS = Group(
    "keys",
    "Look into the keys: what fills the database, what was there before; and bring it back",
    {
        "busy": f"{_COMMANDS}.keys_busy:busy",
        "diff": f"{_COMMANDS}.keys:diff",
        "history": f"{_COMMANDS}.keys:history",
        "rollback": f"{_COMMANDS}.keys_back:rollback",
        "top": f"{_COMMANDS}.keys:top",
        "tree": f"{_COMMANDS}.keys:tree",
        "undelete": f"{_COMMANDS}.keys_back:undelete",
    },
)

MEMBER = Group(
    "member",
    "Change who belongs to a running cluster, in whole steps",
    {
        "add": f"{_COMMANDS}.member_changes:add",
        "list": f"{_COMMANDS}.member:list_members",
        "remove": f"{_COMMANDS}.member_changes:remove",
        "replace": f"{_COMMANDS}.member_changes:replace",
        "scale": f"{_COMMANDS}.member_changes:scale",
    },
)

PKI = Group(
    "pki",
    "Make certificates for members, peers and clients, and look after them",
    {
        "init": f"{_COMMANDS}.pki:init",
        "issue": f"{_COMMANDS}.pki_issue:issue",
        "renew": f"{_COMMANDS}.pki:renew",
        "revoke": f"{_COMMANDS}.pki:revoke",
        "rotate-ca": f"{_COMMANDS}.pki:rotate_ca",
        "show": f"{_COMMANDS}.pki_show:show",
    },
)

UPGRADE = Group(
    "upgrade",
    "Move a cluster to another version, one member at a time",
    {
        "check": f"{_COMMANDS}.upgrade:check",
        "run": f"{_COMMANDS}.upgrade_run:run",
    },
)
