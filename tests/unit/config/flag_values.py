"""For every flag: a valid text, its parsed value, and an invalid text.

`text` is what stands on the command line and in the variable, `value` the field of `Config`, `key`
what stands in the file (as YAML; None: a file cannot set it). `wrong` is refused with `refusal`,
which is the reason without what stands in front of it (`invalid value "…" for flag -name: …`), or,
where `whole` is set, everything.
"""

from dataclasses import dataclass
from typing import Any

from kvorum.base.option import Kind
from kvorum.config.flag import Flag

URL_REFUSAL = "URL scheme must be http, https, unix, or unixs: foo"
PARSE = "parse error"
_TLS_VERSION = 'unexpected TLS version "x" (must be one of: TLS1.2, TLS1.3)'
NS_PER_S = 1_000_000_000


@dataclass(frozen=True)
class Case:
    text: str
    value: Any
    key: str | None
    wrong: str
    refusal: str
    whole: bool = False


def _known(choices: str) -> str:
    return f'invalid value "x" (known: {choices})'


def _number(text: str, key: str | None = "same", refusal: str = PARSE) -> Case:
    return Case(text, int(text), text if key == "same" else key, "x", refusal)


def _seconds(count: int, key: bool = True) -> Case:
    return Case(f"{count}s", float(count), str(count * NS_PER_S) if key else None, "5", PARSE)


def _whole(text: str, value: Any, wrong: str, refusal: str, key: str | None = None) -> Case:
    return Case(text, value, key or f'"{text}"', wrong, refusal, whole=True)


def _free(text: str) -> Case:
    """A free-form string, which is invalid only if it is missing."""
    return Case(text, text, f'"{text}"', "", "")


_URL = "http://127.0.0.1:7"
_BOTH = "both --discovery-token and --discovery-endpoints must be set"
_NAMES = Case("a,b", ("a", "b"), None, "", "")
_ROTATION = '{"maxsize": 7}'

SPECIAL: dict[str, Case] = {
    "auth-token": _whole(
        "jwt,sign-method=HS256",
        "jwt,sign-method=HS256",
        "x",
        "--auth-token=x is neither 'simple' nor 'jwt,sign-method=…'",
    ),
    "bcrypt-cost": _number("12"),
    "auto-compaction-mode": _whole("revision", "revision", "x", 'unknown auto-compaction-mode "x"'),
    "auto-compaction-retention": _whole(
        "5m", "5m", "x", 'error parsing CompactionRetention: time: invalid duration "x"'
    ),
    "log-level": _whole("debug", "debug", "x", 'unrecognized level: "x"'),
    "log-format": _whole(
        "console", "console", "x", "unknown log format: x, supported values json, console"
    ),
    "metrics": _whole(
        "extensive", "extensive", "x", 'unknown level of metrics "x" (known: basic, extensive)'
    ),
    "log-outputs": _whole(
        "stderr,stdout",
        ("stderr", "stdout"),
        "default,stdout",
        'multi logoutput for "default" is not supported yet',
        "[stderr, stdout]",
    ),
    "cipher-suites": _whole(
        "TLS_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_128_GCM_SHA256",
        ("TLS_AES_128_GCM_SHA256", "TLS_RSA_WITH_AES_128_GCM_SHA256"),
        "x",
        'unexpected TLS cipher suite "x"',
        "[TLS_AES_128_GCM_SHA256, TLS_RSA_WITH_AES_128_GCM_SHA256]",
    ),
    "client-cert-allowed-hostname": _NAMES,
    "peer-cert-allowed-cn": _NAMES,
    "peer-cert-allowed-hostname": _NAMES,
    "tls-min-version": _whole("TLS1.3", "TLS1.3", "x", _TLS_VERSION),
    "tls-max-version": _whole("TLS1.2", "TLS1.2", "x", _TLS_VERSION),
    "discovery": _whole(
        "http://h:1/t",
        "http://h:1/t",
        "x",
        "--discovery must be a URL with the scheme http or https (x)",
    ),
    "log-rotation-config-json": Case(_ROTATION, _ROTATION, f"'{_ROTATION}'", "", ""),
    "initial-cluster": Case(
        "default=http://h:1", "default=http://h:1", '"default=http://h:1"', "", ""
    ),
    "initial-cluster-state": Case("existing", "existing", "existing", "x", 'invalid value "x"'),
    "emulated-version": Case("3.4", "3.4", '"3.4"', "x", _known("3.2, 3.3, 3.4, 3.5, 3.6, 3.7")),
    "audit-log-prefixes": Case("/a/,/b/", ("/a/", "/b/"), "[/a/, /b/]", "", ""),
    "kvorum-defrag-schedule": _whole(
        "@daily",
        "@daily",
        "x",
        "--kvorum-defrag-schedule: schedule 'x': five fields are needed: minute (0-59), "
        "hour (0-23), day of the month (1-31), month (1-12 or jan-dec) and day of the week "
        '(0-7 or sun-sat), such as "0 */6 * * *"',
        "'@daily'",
    ),
    "kvorum-defrag-rule": _whole(
        "dbSize > 7",
        "dbSize > 7",
        "x",
        "--kvorum-defrag-rule: invalid rule 'x': unknown variable x; expected one of dbSize, "
        "dbSizeInUse, dbSizeFree, dbQuota, dbQuotaUsage",
    ),
    "v2-deprecation": Case(
        "write-only-skip-check",
        "write-only-skip-check",
        "write-only-skip-check",
        "x",
        'invalid value "x"',
    ),
    "max-concurrent-streams": _number(
        "77", refusal='strconv.ParseUint: parsing "x": invalid syntax'
    ),
    "raft-read-timeout": _seconds(7, key=False),
    "raft-write-timeout": _seconds(7, key=False),
    "socket-reuse-port": Case("true", True, None, "x", PARSE),
    "election-timeout": _number("2000"),
    "heartbeat-interval": _number("50"),
    "cors": Case(
        "http://a:1,http://b:2",
        ("http://a:1", "http://b:2"),
        '"http://a:1,http://b:2"',
        "foo",
        URL_REFUSAL,
    ),
    "host-whitelist": Case("a,b", ("a", "b"), '"a,b"', "", ""),
    "discovery-token": _whole("t", "t", "t", _BOTH),
    "discovery-endpoints": _whole(
        "http://h:1", ("http://h:1",), "http://h:1", _BOTH, "[http://h:1]"
    ),
    "distributed-tracing-sampling-rate": _number("77"),
}

_BY_KIND = {
    Kind.UINT: _number("77"),
    Kind.UINT64: _number("77"),
    Kind.INT: _number("77"),
    Kind.INT64: _number("77"),
    Kind.FLAG_DURATION: _seconds(77),
    Kind.URLS: Case(_URL, (_URL,), f'"{_URL}"', "foo", URL_REFUSAL),
    Kind.OPTIONAL_URLS: Case(_URL, (_URL,), f'"{_URL}"', "foo", URL_REFUSAL),
    Kind.STRING: _free("x"),
}


def case_of(flag: Flag) -> Case:
    """The values for one flag, or for the one that it is an old name of."""
    name = flag.replaced_by or flag.name
    if name in SPECIAL:
        return SPECIAL[name]
    if flag.kind is Kind.BOOL:
        value = flag.default != "true"
        text = str(value).lower()
        return Case(text, value, text, "x", PARSE)
    return _BY_KIND[flag.kind]


WRONG_IN_FILE: dict[Kind, tuple[str, str]] = {
    Kind.BOOL: ("'maybe'", "string"),
    Kind.UINT: ("'07'", "string"),
    Kind.UINT64: ("-7", "number -7"),
    Kind.UINT32: ("4294967296", "number 4294967296"),
    Kind.INT: ("''", "string"),
    Kind.INT64: ("[]", "array"),
    Kind.FLAG_DURATION: ("7 s", "string"),
    Kind.STRINGS: ("{}", "object"),
    Kind.ENDPOINTS: ("{}", "object"),
}
"""A value of the wrong type, as YAML, and what Go's decoder calls it; else it is a number."""
