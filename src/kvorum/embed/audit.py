"""Setup of the audit log (`--audit-log`)."""

import asyncio

from kvorum.config.config import Config
from kvorum.logs.audit import AuditFile
from kvorum.logs.logger import Logger
from kvorum.logs.rotation import parse_rotation
from kvorum.rpc.audit.log import AuditLog


class Auditing:
    """An open audit log file, in which `log` records the requests."""

    def __init__(self, config: Config, log: Logger) -> None:
        rotation = parse_rotation(config.log_rotation_config_json)
        self._file = AuditFile(config.audit_log, rotation, log)
        reads_per_sample = config.audit_log_reads
        self.log = AuditLog(
            self._file.write,
            reads=1 / reads_per_sample if reads_per_sample else 0.0,
            prefixes=[prefix.encode() for prefix in config.audit_log_prefixes],
        )

    async def close(self) -> None:
        """Flush the buffered lines, with a timeout, and close the file."""
        await self.log.backlog.close()
        await asyncio.to_thread(self._file.close)


def open_auditing(config: Config, log: Logger) -> Auditing | None:
    """Open the audit log, or return None if it is not configured.

    Raises:
        ConfigError: The file cannot be opened.
    """
    return Auditing(config, log) if config.audit_log else None
