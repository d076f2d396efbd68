"""Loads the configuration, opens the log, and reports startup failures as etcd does.

Source: etcd server/etcdmain/etcd.go; lines, order and exit codes checked against 3.5.1.
"""

import sys
from collections.abc import MutableMapping, Sequence

from kvorum.cli.etcd.flags import (
    EXIT_ERROR,
    Exit,
    ShadowedVariableError,
    load,
    safe_args,
)
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.stdio import write_text
from kvorum.config.config import Config
from kvorum.errors import ConfigError, describe_error
from kvorum.logs.logger import Logger
from kvorum.logs.outputs import Log, early_logger, open_log

_NO_ADVERTISE = "--advertise-client-urls is required"


def prepare(
    program: str, argv: Sequence[str], environ: MutableMapping[str, str]
) -> tuple[Config, Log]:
    """Load the configuration and open the log, or exit as etcd would.

    `argv` is without `program`, which is only logged. `flags.load` may change `environ`.

    Raises:
        SystemExit: 0 after help or version, 2 for a flag syntax error, 1 for any other error. The
            message has already been printed or logged.
    """
    early = early_logger()
    running = [program, *safe_args(argv)]
    try:
        config = load(argv, environ, early)
        log = open_log(config)
    except Exit as leave:
        try:
            write_text(leave.stdout)
        except CommandError as error:
            raise SystemExit(f"etcd: {error.text}") from None
        sys.stderr.write(leave.stderr)
        raise SystemExit(leave.code) from None
    except ShadowedVariableError as error:
        early.fatal(str(error), environment_variable=error.variable)
        raise SystemExit(EXIT_ERROR) from None
    except ConfigError as error:
        early.info("Running: ", args=running)
        early.warn("failed to verify flags", error=str(error))
        if str(error).startswith(_NO_ADVERTISE):
            early.warn("advertise client URLs are not set", error=str(error))
        raise SystemExit(EXIT_ERROR) from None
    log.logger.info("Running: ", args=running)
    if not config.data_dir:
        log.logger.warn("'data-dir' was empty; using default", data_dir=str(config.data_path))
    return config, log


def log_start_failure(logger: Logger, error: BaseException) -> int:
    """Log a startup failure in etcd's two lines, and return the exit code.

    Like etcd's, the second line mentions discovery even if none was used. Tools match on it.
    """
    reason = _reason(error)
    logger.warn("failed to start etcd", error=reason)
    logger.fatal("discovery failed", error=reason)
    return EXIT_ERROR


def _reason(error: BaseException) -> str:
    """Format an OS error as Go does."""
    if isinstance(error, OSError) and error.strerror and error.filename:
        return f"{error.filename}: {error.strerror[0].lower()}{error.strerror[1:]}"
    return describe_error(error)
