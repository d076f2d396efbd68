"""The options of a member's log.

Source: docs/facts/flags.md, "Flags"; texts checked against 3.5.1.
"""

from __future__ import annotations

from kvorum.logs.rotation import LOG_ROTATION
from kvorum.option import Options, Section, option, part, refused


@part
class LogOptions(Options):
    """Where the log goes and how its lines look."""

    log_outputs: tuple[str, ...] = option(
        ("default",),
        "Comma-separated: 'stdout', 'stderr' or paths of files, or 'systemd/journal' alone; "
        "'default' is stderr.",
        Section.LOGGING,
    )
    log_level: str = option(
        "info",
        "Least important lines to write: debug, info, warn, error, panic or fatal.",
        Section.LOGGING,
    )
    log_format: str = option("json", "'json' or 'console'.", Section.LOGGING, zero="json")
    enable_log_rotation: bool = option(
        False,
        "Begin a new log file now and then; one of 'log-outputs' must be a file.",
        Section.LOGGING,
    )
    log_rotation_config_json: str = option(
        LOG_ROTATION,
        "When: 'maxsize' in MB (0: 100); which old files stay: 'maxage' in days, 'maxbackups' "
        "(0: all); 'localtime' in their names, else UTC; 'compress' them with gzip.",
        Section.LOGGING,
    )
    audit_log: str = option(
        "",
        "File that tells who did what, a line of JSON for each call; rotated as "
        "'log-rotation-config-json' says.",
        Section.KVORUM,
    )
    audit_log_reads: int = option(
        0,
        "Of the calls that only read, tell one in so many; 1: all, 0: those alone that are refused "
        "for lack of permission.",
        Section.KVORUM,
    )
    audit_log_prefixes: tuple[str, ...] = option(
        (), "Comma-separated: tell only of keys that begin so; empty: of all.", Section.KVORUM
    )
    logger = refused(
        "zap",
        Section.LOGGING,
        "Only 'zap': structured lines.",
        refusal='unknown logger option "{}"',
        refusals=(("capnslog", "--logger=capnslog is removed in v3.5"),),
    )
