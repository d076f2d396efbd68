"""The command tree and global flags of etcdctl."""

from kvorum.cli.shared.cobra import Group, flag
from kvorum.cli.shared.pflag import BOOL, DURATION, INT64, PATH, STRING, STRINGS
from kvorum.golang.text import NS_PER_S

NAME = "etcdctl"


_HERE = "kvorum.cli.etcdctl.root"
_COMMANDS = "kvorum.cli.etcdctl.commands"

ROOT = Group(
    NAME,
    "A command-line client for the etcd v3 API",
    {
        "alarm": f"{_HERE}:ALARM",
        "auth": f"{_HERE}:AUTH",
        "check": f"{_HERE}:CHECK",
        "compaction": f"{_COMMANDS}.compaction:compaction",
        "completion": "kvorum.cli.shared.completion:completion",
        "defrag": f"{_COMMANDS}.defrag:defrag",
        "del": f"{_COMMANDS}.delete:delete",
        "downgrade": f"{_HERE}:DOWNGRADE",
        "elect": f"{_COMMANDS}.elect:elect",
        "endpoint": f"{_HERE}:ENDPOINT",
        "get": f"{_COMMANDS}.get:get",
        "help": "kvorum.cli.shared.program:help_command",
        "lease": f"{_HERE}:LEASE",
        "lock": f"{_COMMANDS}.lock:lock",
        "make-mirror": f"{_COMMANDS}.make_mirror:make_mirror",
        "member": f"{_HERE}:MEMBER",
        "move-leader": f"{_COMMANDS}.leader:move_leader",
        "options": f"{_COMMANDS}.options:options",
        "put": f"{_COMMANDS}.put:put",
        "role": f"{_HERE}:ROLE",
        "snapshot": f"{_HERE}:SNAPSHOT",
        "txn": f"{_COMMANDS}.txn:txn",
        "user": f"{_HERE}:USER",
        "version": "kvorum.cli.shared.program:version",
        "watch": f"{_COMMANDS}.watch:watch",
    },
    # Scripts written for stock before 3.6 may abbreviate `compaction` as `comp`.
    in_full=frozenset({"completion"}),
)

_GLOBAL_FLAGS = (
    flag("endpoints", STRINGS, ["127.0.0.1:2379"], "comma-separated gRPC endpoints"),
    flag(
        "write-out",
        STRING,
        "simple",
        "output format: simple, json, fields, table, protobuf",
        shorthand="w",
        choices=("simple", "json", "fields", "table", "protobuf"),
    ),
    flag("hex", BOOL, False, "print keys and values as hexadecimal bytes"),
    flag("command-timeout", DURATION, 5 * NS_PER_S, "timeout for a command  [default: 5s]"),
    flag(
        "dial-timeout",
        DURATION,
        2 * NS_PER_S,
        "timeout for connecting to an endpoint  [default: 2s]",
    ),
    flag(
        "keepalive-time",
        DURATION,
        2 * NS_PER_S,
        "idle time before a keepalive ping (at least 10s)",
    ),
    flag(
        "keepalive-timeout", DURATION, 6 * NS_PER_S, "timeout for a keepalive ping  [default: 6s]"
    ),
    flag("max-request-bytes", INT64, 0, "maximum request size in bytes  [default: 2 MiB]"),
    flag("max-recv-bytes", INT64, 0, "maximum response size in bytes  [default: 2 GiB]"),
    flag(
        "user",
        STRING,
        "",
        "username[:password] for authentication; prompts if the password is omitted",
    ),
    flag("password", STRING, "", "password for --user"),
    flag(
        "auth-jwt-token", STRING, "", "JWT to authenticate with, instead of --user and --password"
    ),
    flag("cacert", PATH, "", "CA bundle for verifying the server's TLS certificate"),
    flag("cert", PATH, "", "TLS client certificate, for mTLS"),
    flag("key", PATH, "", "private key for --cert"),
    flag(
        "insecure-transport",
        BOOL,
        True,
        "use plaintext unless an endpoint is https://  [default: on]",
    ),
    flag(
        "insecure-skip-tls-verify",
        BOOL,
        False,
        "skip verification of the server's certificate (insecure; for tests only)",
    ),
    flag(
        "insecure-discovery",
        BOOL,
        True,
        "accept SRV records of endpoints without TLS  [default: on]",
    ),
    flag(
        "discovery-srv",
        STRING,
        "",
        "domain whose DNS SRV records list the endpoints",
        shorthand="d",
    ),
    flag("discovery-srv-name", STRING, "", "suffix of the SRV service name for --discovery-srv"),
    flag("debug", BOOL, False, "print the settings"),
)
for _add in _GLOBAL_FLAGS:
    _add(ROOT)

LEASE = Group(
    "lease",
    "Lease related commands",
    {
        "grant": f"{_COMMANDS}.lease:grant",
        "keep-alive": f"{_COMMANDS}.lease:keep_alive",
        "list": f"{_COMMANDS}.lease:list_leases",
        "revoke": f"{_COMMANDS}.lease:revoke",
        "timetolive": f"{_COMMANDS}.lease:time_to_live",
    },
)

ALARM = Group(
    "alarm",
    "Alarm related commands",
    {
        "disarm": f"{_COMMANDS}.alarm:disarm",
        "list": f"{_COMMANDS}.alarm:list_alarms",
    },
)

CHECK = Group(
    "check",
    "Run load tests against the cluster",
    {
        "datascale": f"{_COMMANDS}.check:datascale",
        "perf": f"{_COMMANDS}.check:perf",
    },
)

ENDPOINT = Group(
    "endpoint",
    "Check the health, status and KV hash of endpoints",
    {
        "hashkv": f"{_COMMANDS}.endpoint:hash_kv",
        "health": f"{_COMMANDS}.health:health",
        "status": f"{_COMMANDS}.endpoint:status",
    },
)
flag("cluster", BOOL, False, "use all members of the cluster instead of --endpoints")(ENDPOINT)

MEMBER = Group(
    "member",
    "Manage the cluster's members",
    {
        "add": f"{_COMMANDS}.member:member_add",
        "list": f"{_COMMANDS}.member_list:member_list",
        "promote": f"{_COMMANDS}.member:member_promote",
        "remove": f"{_COMMANDS}.member:member_remove",
        "update": f"{_COMMANDS}.member:member_update",
    },
)

DOWNGRADE = Group(
    "downgrade",
    "Downgrade the cluster to the previous minor version",
    {
        "cancel": f"{_COMMANDS}.downgrade:cancel",
        "enable": f"{_COMMANDS}.downgrade:enable",
        "validate": f"{_COMMANDS}.downgrade:validate",
    },
)

SNAPSHOT = Group(
    "snapshot",
    "Save, inspect and restore snapshots (backups)",
    {
        "restore": f"{_COMMANDS}.snapshot_deprecated:restore",
        "save": f"{_COMMANDS}.snapshot:save",
        "status": f"{_COMMANDS}.snapshot_deprecated:status",
    },
)

AUTH = Group(
    "auth",
    "Enable or disable authentication",
    {
        "disable": f"{_COMMANDS}.auth:disable",
        "enable": f"{_COMMANDS}.auth:enable",
        "status": f"{_COMMANDS}.auth:status",
    },
)

ROLE = Group(
    "role",
    "Role related commands",
    {
        "add": f"{_COMMANDS}.role:add",
        "delete": f"{_COMMANDS}.role:delete",
        "get": f"{_COMMANDS}.role:get",
        "grant-permission": f"{_COMMANDS}.role:grant_permission",
        "list": f"{_COMMANDS}.role:list_roles",
        "revoke-permission": f"{_COMMANDS}.role:revoke_permission",
    },
)

USER = Group(
    "user",
    "User related commands",
    {
        "add": f"{_COMMANDS}.user:add",
        "delete": f"{_COMMANDS}.user:delete",
        "get": f"{_COMMANDS}.user:get",
        "grant-role": f"{_COMMANDS}.user:grant_role",
        "list": f"{_COMMANDS}.user:list_users",
        "passwd": f"{_COMMANDS}.user:passwd",
        "revoke-role": f"{_COMMANDS}.user:revoke_role",
    },
)
