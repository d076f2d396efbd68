"""The options of the server log and the audit log.

Source: docs/facts/flags.md, "Flags"; texts checked against 3.5.1.
"""

from kvorum.base.option import Options, Section, option, part, unsupported
from kvorum.logs.rotation import LOG_ROTATION


@part
class LogOptions(Options):
    """Options for log outputs, level, format and rotation, and for the audit log."""

    log_outputs: tuple[str, ...] = option(
        ("default",),
        "Comma-separated log targets: 'stdout', 'stderr' or file paths, or 'systemd/journal' on "
        "its own. 'default' means stderr.",
        Section.LOGGING,
    )
    log_level: str = option(
        "info",
        "Minimum log level: debug, info, warn, error, panic or fatal.",
        Section.LOGGING,
    )
    log_format: str = option(
        "json", "Log format: 'json' or 'console'.", Section.LOGGING, zero="json"
    )
    enable_log_rotation: bool = option(
        False,
        "Enable log rotation. One of 'log-outputs' must be a file.",
        Section.LOGGING,
    )
    log_rotation_config_json: str = option(
        LOG_ROTATION,
        "Log rotation settings: 'maxsize' in MB (0 means 100), 'maxage' in days and 'maxbackups' "
        "(0 is unlimited), 'localtime' (instead of UTC in file names), 'compress' (gzip).",
        Section.LOGGING,
    )
    audit_log: str = option(
        "",
        "Path to the audit log, which has one JSON line per request. It is rotated according to "
        "'log-rotation-config-json'.",
        Section.KVORUM,
    )
    audit_log_reads: int = option(
        0,
        "Audit one in this many read-only requests (1 audits all; 0 only those that are denied "
        "permission).",
        Section.KVORUM,
    )
    audit_log_prefixes: tuple[str, ...] = option(
        (), "Comma-separated key prefixes to audit (all keys if empty).", Section.KVORUM
    )
    logger = unsupported(
        "zap",
        Section.LOGGING,
        "Only 'zap' (structured logging) is accepted.",
        refusal='unknown logger option "{}"',
        refusals=(("capnslog", "--logger=capnslog is removed in v3.5"),),
    )
