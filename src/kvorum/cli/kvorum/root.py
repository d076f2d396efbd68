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
        "backup": (f"{_COMMANDS}.backup:backup", "Back up a cluster, once or continuously"),
        "completion": "kvorum.cli.shared.completion:completion",
        "console": (
            f"{_COMMANDS}.console:console",
            "Browse a cluster's members, keys, space usage and backups in a web browser",
        ),
        "defrag": (
            f"{_COMMANDS}.defrag:defrag",
            "Defragment members one at a time, by rule, the leader last",
        ),
        "deploy": f"{_HERE}:DEPLOY",
        "doctor": (
            f"{_COMMANDS}.doctor:doctor",
            "Check the health of a cluster and suggest remediations",
        ),
        "help": "kvorum.cli.shared.program:help_command",
        "keys": f"{_HERE}:KEYS",
        "local-cluster": (
            f"{_COMMANDS}.local_cluster:local_cluster"
            if sys.platform == "linux"
            else "kvorum.cli.shared.cobra:unavailable",
            "Run a development cluster on this machine",
        ),
        "member": f"{_HERE}:MEMBER",
        "migrate": (
            f"{_COMMANDS}.upgrade.migrate:migrate",
            "Migrate a running cluster from stock etcd to Kvorum or back, one member at a time",
        ),
        "pki": f"{_HERE}:PKI",
        "pod": f"{_HERE}:POD",
        "recover-quorum": (
            f"{_COMMANDS}.recover_quorum:recover_quorum",
            "Recover from permanent quorum loss with the most up-to-date survivor",
        ),
        "restore": (
            f"{_COMMANDS}.restore:restore",
            "Restore a cluster from a backup or a snapshot",
        ),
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
        "Containerfile": (
            f"{_COMMANDS}.deploy.member:containerfile",
            "A Containerfile that builds a Kvorum image",
        ),
        "alerts.yaml": (f"{_COMMANDS}.deploy.monitoring:alerts", "Prometheus alerting rules"),
        "dashboard.json": (f"{_COMMANDS}.deploy.monitoring:dashboard", "A Grafana dashboard"),
        "etcd.service": (
            f"{_COMMANDS}.deploy.member:etcd_service",
            "A systemd unit for a member of a new cluster",
        ),
        "etcd.yaml": (
            f"{_COMMANDS}.deploy.member:etcd_yaml",
            "A kubeadm-style static Pod for a member of a new cluster",
        ),
        "kvorum-backup.service": (
            f"{_COMMANDS}.deploy.jobs:backup_service",
            "A systemd unit for continuous backups",
        ),
        "kvorum-backup.yaml": (
            f"{_COMMANDS}.deploy.jobs:backup_yaml",
            "A Kubernetes Deployment for continuous backups",
        ),
        "kvorum-defrag.service": (
            f"{_COMMANDS}.deploy.jobs:defrag_service",
            "A systemd unit that defragments the cluster, started by kvorum-defrag.timer",
        ),
        "kvorum-defrag.timer": (
            f"{_COMMANDS}.deploy.jobs:defrag_timer",
            "The systemd timer of kvorum-defrag.service",
        ),
        "kvorum-defrag.yaml": (
            f"{_COMMANDS}.deploy.jobs:defrag_yaml",
            "A Kubernetes CronJob for scheduled defragmentation",
        ),
    },
    word="FILE",
)
"""Each subcommand is named after its file in `deploy/`."""

KEYS = Group(
    "keys",
    "Inspect key sizes, hot keys and history; roll back, undelete, export or import keys",
    {
        "busy": (
            f"{_COMMANDS}.keys.busy:busy",
            "Find hot keys, prefixes and clients by sampling requests",
        ),
        "deletions": (
            f"{_COMMANDS}.keys.deletions:deletions",
            "List what was deleted, when and where",
        ),
        "diff": (
            f"{_COMMANDS}.keys.inspect:diff",
            "Show how keys differ between two revisions or times",
        ),
        "export": (
            f"{_COMMANDS}.keys.export:export",
            "Print the keys with a prefix as JSON, for a later import",
        ),
        "history": (f"{_COMMANDS}.keys.inspect:history", "Show the earlier values of a key"),
        "import": (f"{_COMMANDS}.keys.export:import_", "Write the keys of an exported file"),
        "rollback": (
            f"{_COMMANDS}.keys.rollback:rollback",
            "Roll back all keys with a prefix to an earlier revision or time",
        ),
        "top": (
            f"{_COMMANDS}.keys.inspect:top",
            "Show the prefixes that use the most space, including their history",
        ),
        "tree": (
            f"{_COMMANDS}.keys.inspect:tree",
            "Show the key prefixes as a tree, with key counts and sizes",
        ),
        "undelete": (
            f"{_COMMANDS}.keys.undelete:undelete",
            "Restore deleted keys with their last values, or a Kubernetes namespace",
        ),
    },
)

MEMBER = Group(
    "member",
    "List, add, remove and replace the members of a running cluster",
    {
        "add": (
            f"{_COMMANDS}.member.changes:add",
            "Add a member as a learner, and promote it once it has caught up",
        ),
        "list": (
            f"{_COMMANDS}.member.list:list_members",
            "List the members with their live status, and any problems",
        ),
        "remove": (
            f"{_COMMANDS}.member.changes:remove",
            "Remove a member, if the others keep quorum without it",
        ),
        "replace": (f"{_COMMANDS}.member.changes:replace", "Replace a failed or running member"),
        "scale": (f"{_COMMANDS}.member.changes:scale", "Scale a cluster up or down"),
    },
)

PKI = Group(
    "pki",
    "Issue, renew and revoke TLS certificates for servers, peers and clients",
    {
        "init": (f"{_COMMANDS}.pki.ca:init", "Create a certificate authority (CA)"),
        "issue": (
            f"{_COMMANDS}.pki.issue:issue",
            "Issue certificates, each with a new private key",
        ),
        "renew": (f"{_COMMANDS}.pki.ca:renew", "Renew certificates, keeping their names"),
        "revoke": (f"{_COMMANDS}.pki.ca:revoke", "Revoke certificates"),
        "rotate-ca": (f"{_COMMANDS}.pki.ca:rotate_ca", "Rotate the CA without downtime"),
        "show": (
            f"{_COMMANDS}.pki.show:show",
            "Show a certificate's subject, hosts, expiry and problems",
        ),
    },
)

POD = Group(
    "pod",
    "Run in the Pods of the Helm chart",
    {
        "certificates": (
            f"{_COMMANDS}.pod:certificates",
            "Create or renew the release's TLS Secrets, and revoke certificates",
        ),
        "run": (f"{_COMMANDS}.pod:run", "Run the Pod's member, and keep it in the cluster"),
    },
)

UPGRADE = Group(
    "upgrade",
    "Check and run a rolling upgrade",
    {
        "check": (
            f"{_COMMANDS}.upgrade.check:check",
            "Check whether the cluster is ready for an upgrade",
        ),
        "run": (
            f"{_COMMANDS}.upgrade.run:run",
            "Upgrade the members one at a time, waiting for each to be healthy",
        ),
    },
)
