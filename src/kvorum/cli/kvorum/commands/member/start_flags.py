"""Checks that a new member would accept its command line, before the cluster waits for it."""

from collections.abc import Sequence
from typing import Final

from kvorum.base.option import Section
from kvorum.cli.etcd.flags import CommandLine, Exit, parse_command_line
from kvorum.config.assemble import assemble
from kvorum.config.flags import FLAGS
from kvorum.config.protection import UnprotectedError
from kvorum.errors import ConfigError
from kvorum.ops.members.access import CHECK
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import RefusedError
from kvorum.proto.flag_versions import lacks_flag
from kvorum.proto.versions import Version

_EMULATED: Final = "emulated-version"
_AS_IN_STOCK: Final = (
    "auto-compaction-mode",
    "auto-compaction-retention",
    "cipher-suites",
    "election-timeout",
    "heartbeat-interval",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "tls-max-version",
    "tls-min-version",
)
"""Flags whose values Kvorum and stock judge alike. With others, stock may start regardless."""


def check_start_flags(name: str, args: Sequence[str], version: Version, checks: Checks) -> None:
    """Parse the arguments of the new member `name` as it will.

    Without `--emulated-version`, they are for stock etcd of `version`.

    Raises:
        RefusedError: it would not start.
    """
    try:
        line = _parse([*_placeholder_flags(_parse(args, version)), *args], version)
        if line.config_file:  # which is on another machine, and replaces the flags
            return
        if _EMULATED in line.given:
            assemble(line.given)
        else:
            _check_for_stock(line, version)
    except UnprotectedError as error:
        checks.refuse(
            CHECK,
            f"{name} would not start: {error}",
            "correct the flags after --",
            "If it gets that setting in another way",
        )
    except ConfigError as error:
        raise RefusedError(
            f"{name} would not start: {error}", "correct the flags after --"
        ) from None


def _parse(args: Sequence[str], version: Version) -> CommandLine:
    try:
        line = parse_command_line(args, {FLAGS[_EMULATED].variable: version.short})
    except Exit as refusal:
        reason = refusal.stderr.partition("\n")[0] if refusal.code else "it would print its help"
        raise ConfigError(reason) from None
    if line.rest:
        raise ConfigError(f'"{line.rest[0]}" is not a valid flag')
    if line.show_version:
        raise ConfigError("it would print its version")
    return line


def _placeholder_flags(line: CommandLine) -> list[str]:
    """Stand in for the certificates that the operator is told to add to the printed command."""
    return [
        f"--{prefix}cert-file=tls.crt"
        for prefix in ("", "peer-")
        if f"{prefix}auto-tls" not in line.given
    ]


def _check_for_stock(line: CommandLine, version: Version) -> None:
    for name in line.given:
        if (name in FLAGS and FLAGS[name].section is Section.KVORUM) or lacks_flag(version, name):
            raise ConfigError(
                f"stock etcd {version.short} has no --{name}; if it is a Kvorum member, also pass "
                f"--{_EMULATED}"
            )
    assemble({name: given for name, given in line.given.items() if name in _AS_IN_STOCK})
