"""The usage, `--help` and `--version` texts of `etcd`.

The layout is etcd's. Flags that Kvorum does not support yet are listed only at the end.
"""

import textwrap
from collections.abc import Iterable

from kvorum.base.option import Section
from kvorum.config.flag import Flag
from kvorum.config.flags import SUPPORTED, UNSUPPORTED
from kvorum.embed.startup_log import GIT_SHA, GO_VERSION, go_platform
from kvorum.proto.versions import DEFAULT_SERVER_VERSION, Version

USAGE = """\
Usage:

  etcd [flags]
    Start a server.

  etcd --version
    Show the version.

  etcd -h | --help
    Show this help.

  etcd --config-file FILE
    Start a server from a YAML configuration file. All other flags and environment variables
    are then ignored, except --emulated-version.

  etcd gateway
    Run a TCP proxy that forwards connections to the members of a cluster.

  etcd grpc-proxy
    Run a gRPC proxy that caches reads and coalesces watches and lease keep-alives.

Every flag can also be set by an environment variable: --data-dir is ETCD_DATA_DIR.
"""

_WIDTH = 100


def help_text() -> str:
    """Return the flags by section, with their defaults."""
    shown = [*SUPPORTED, *(flag for flag in UNSUPPORTED if flag.help)]
    parts = [_section(section, shown) for section in Section]
    later = ", ".join(f"--{flag.name}" for flag in UNSUPPORTED if not flag.help)
    parts.append("Not supported by this version of Kvorum (only the default value is accepted):\n")
    parts.append(_indented(later))
    return "\n" + "\n".join(filter(None, parts))


def _section(section: Section, flags: Iterable[Flag]) -> str:
    rows = [
        f"  --{flag.name} '{flag.default}'\n{_indented(flag.help)}"
        for flag in flags
        if flag.section is section
    ]
    return f"{section.value}:\n{''.join(rows)}" if rows else ""


def _indented(text: str) -> str:
    lines = textwrap.wrap(
        text,
        _WIDTH,
        initial_indent="    ",
        subsequent_indent="    ",
        break_on_hyphens=False,
        break_long_words=False,
    )
    return "\n".join(lines) + "\n"


def version_text(version: Version = DEFAULT_SERVER_VERSION) -> str:
    """Return etcd's four version lines, with the labels that tools parse.

    `version` is the emulated version. The other values describe the actual build.
    """
    system, machine = go_platform()
    return (
        f"etcd Version: {version}\n"
        f"Git SHA: {GIT_SHA}\n"
        f"Go Version: {GO_VERSION}\n"
        f"Go OS/Arch: {system}/{machine}\n"
    )
