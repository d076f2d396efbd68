"""A folder on another machine, over SFTP.

What OpenSSH knows counts here too: `~/.ssh/config`, the agent, keys, and `known_hosts`. A server
whose key is not known there is refused, for it would get the backups. Connections end, so each
operation looks whether there is one.
"""

from __future__ import annotations

import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from posixpath import join
from threading import Lock
from typing import Any, BinaryIO, Final, cast
from urllib.parse import unquote, urlsplit

from kvorum.errors import ConfigError
from kvorum.ops.backup.failing import MANIFEST, PART, StoreError, failures_told, part_of

SILENCE_S_MAX: Final = 30.0
"""A server that says nothing for so long is gone."""
REQUEST_BYTES: Final = 32 * 1024
"""What every server gives at once."""
KNOWN_HOSTS: Final = ("/etc/ssh/ssh_known_hosts", "~/.ssh/known_hosts")
CONFIG: Final = "~/.ssh/config"


class SftpStore:
    """A folder that is there; see `Store`.

    Raises:
        ConfigError: the URL is wrong, or the package is missing.
    """

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        if parts.password is not None:
            raise ConfigError(
                f"sftp://{parts.hostname}: a password in a URL can be seen by everybody; use a key"
            )
        if not parts.hostname or not parts.path.strip("/"):
            raise ConfigError(f"{url}: it must be like sftp://user@host/path")
        try:
            import paramiko  # noqa: PLC0415 - an extra
        except ImportError:
            raise ConfigError(f"{url}: try: pip install 'kvorum[backup-sftp]'") from None
        self.url = url
        self._library: Any = paramiko
        self._root, self._server = unquote(parts.path).rstrip("/"), parts
        self._lock = Lock()
        self._client: Any = None

    def names(self, folder: str = "") -> list[str]:
        with self._session() as ftp:
            try:
                inside = ftp.listdir_attr(self._root)
            except FileNotFoundError:
                raise StoreError(f"the store {self.url}: there is no such folder") from None
            if folder:
                inside = [one for one in inside if one.filename == folder]
            found = [one.filename for one in inside if not _is_folder(one)]
            for name in (one.filename for one in inside if _is_folder(one)):
                try:
                    found += [join(name, one) for one in ftp.listdir(join(self._root, name))]
                except PermissionError:
                    found.append(join(name, MANIFEST))
        return sorted(one for one in found if not one.endswith(PART))

    def put(self, name: str, source: Path) -> None:
        final = join(self._root, name)
        part = part_of(final)
        with self._session() as ftp:
            if "/" in name:
                with suppress(OSError):  # it is there, or the file cannot be written and tells why
                    ftp.mkdir(final.rpartition("/")[0], 0o700)
            try:
                with source.open("rb") as file:
                    ftp.putfo(file, part)
                self._rename(ftp, part, final)
            except BaseException:
                with suppress(Exception):
                    ftp.remove(part)
                raise

    def _rename(self, ftp: Any, part: str, final: str) -> None:
        try:
            ftp.posix_rename(part, final)
        except OSError as error:
            if error.errno is not None:
                raise
            # A server without this extension of OpenSSH replaces no file.
            with suppress(FileNotFoundError):
                ftp.remove(final)
            ftp.rename(part, final)

    def open(self, name: str) -> BinaryIO:
        with ExitStack() as stack:
            ftp = stack.enter_context(self._session())
            file = stack.enter_context(ftp.open(join(self._root, name), "rb"))
            return cast(BinaryIO, _Reading(file, stack.pop_all()))

    def beginning(self, name: str, size_bytes: int) -> bytes:
        """The first bytes of a file."""
        with self._session() as ftp, ftp.open(join(self._root, name), "rb") as file:
            return cast(bytes, file.read(size_bytes))

    def remove(self, name: str) -> None:
        path = join(self._root, name)
        with self._session() as ftp, suppress(FileNotFoundError):
            ftp.remove(path)
            if "/" in name:
                with suppress(OSError):  # others are in it
                    ftp.rmdir(path.rpartition("/")[0])

    @contextmanager
    def _session(self) -> Iterator[Any]:
        """A channel of its own: threads cannot share one."""
        with failures_told(self.url):
            with self._lock:
                if self._client is None or not self._client.get_transport().is_active():
                    self._client = self._connected()
                client = self._client
            try:
                with client.open_sftp() as ftp:
                    ftp.get_channel().settimeout(SILENCE_S_MAX)
                    yield ftp
            except (EOFError, TimeoutError, self._library.SSHException):
                client.close()  # it leads nowhere; the next one may
                raise

    def _connected(self) -> Any:
        server, config = self._server, Path(CONFIG).expanduser()
        known: dict[str, Any] = {"hostname": server.hostname}
        if config.is_file():
            known = self._library.SSHConfig.from_path(str(config)).lookup(server.hostname)
        client = self._library.SSHClient()
        for path in KNOWN_HOSTS:
            with suppress(OSError):
                client.load_system_host_keys(str(Path(path).expanduser()))
        try:
            client.connect(
                known["hostname"],
                port=server.port or int(known.get("port", 22)),
                username=server.username or known.get("user"),
                key_filename=known.get("identityfile"),
                timeout=SILENCE_S_MAX,
                banner_timeout=SILENCE_S_MAX,
                auth_timeout=SILENCE_S_MAX,
            )
        except self._library.SSHException as error:
            client.close()
            if "not found in known_hosts" in str(error):
                raise StoreError(
                    f"the store {self.url}: the key of this server is not known; connect once with"
                    " `sftp` and compare it"
                ) from None
            raise
        transport = client.get_transport()
        transport.set_keepalive(int(SILENCE_S_MAX / 2))
        transport.channel_timeout = SILENCE_S_MAX
        return client


class _Reading:
    """A file that is open on the server; it ends its session when it is closed."""

    def __init__(self, file: Any, session: ExitStack) -> None:
        self._file, self._session, self._offset = file, session, 0
        self._size_bytes = file.stat().st_size

    def read(self, size_bytes: int = -1) -> bytes:
        left = self._size_bytes - self._offset
        end = self._offset + (left if size_bytes < 0 else min(size_bytes, left))
        # All are asked for at once: else each would wait for the answer to the one before.
        wanted = [
            (begin, min(REQUEST_BYTES, end - begin))
            for begin in range(self._offset, end, REQUEST_BYTES)
        ]
        content = b"".join(self._file.readv(wanted)) if wanted else b""
        self._offset += len(content)
        return content

    def close(self) -> None:
        self._session.close()

    def __enter__(self) -> _Reading:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _is_folder(entry: Any) -> bool:
    return stat.S_ISDIR(entry.st_mode)
