"""Log rotation by size (`--enable-log-rotation`).

    rotated = RotatedFile(path, parse_rotation('{"maxsize": 10, "compress": true}'))

A full `etcd.log` is renamed to `etcd-2026-11-21T10-18-00.123.log` (the time of rotation), and gets
`.gz` with `compress`. Names and sizes match the library that etcd uses, so existing tooling works.
A background thread compresses and deletes old files, so logging never waits for that.

Source: docs/facts/flags.md, "Log lines"; errors and files checked against 3.5.1.
"""

import contextlib
import gzip
import json
import re
import shutil
import threading
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

from kvorum.errors import ConfigError
from kvorum.files.durable import discard
from kvorum.golang.json_errors import describe_type_error
from kvorum.golang.json_syntax import whole_fault
from kvorum.runtime.threads import start_or_call

LOG_ROTATION: Final = (
    '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}'
)
"""The default of `--log-rotation-config-json`: rotate at 100 MB and keep all old files."""

MIB: Final = 1 << 20
_SIZE_MIB_DEFAULT: Final = 100
_INT64_MAX: Final = 2**63 - 1
_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{3}", re.ASCII)
_GZIP: Final = ".gz"


@dataclass(frozen=True, slots=True, kw_only=True)
class Rotation:
    """The rotation size and the retention of rotated files."""

    size_bytes_max: int = _SIZE_MIB_DEFAULT * MIB
    age_days_max: int = 0
    """Delete older files; 0 is unlimited."""
    backups_max: int = 0
    """The number of rotated files to keep; 0 is unlimited."""
    local_time: bool = False
    """Use local time instead of UTC in file names."""
    compress: bool = False


def parse_rotation(text: str) -> Rotation:
    """Parse `--log-rotation-config-json`. Keys are case-insensitive; unknown ones are ignored.

    Raises:
        ConfigError: The text is not JSON, or a value is negative or has the wrong type.
    """
    try:
        document = json.loads(text)
    except ValueError, RecursionError:
        raise ConfigError(
            f"improperly formatted log rotation config: {whole_fault(text)}"
        ) from None
    if document is None:
        document = {}
    if not isinstance(document, dict):
        raise _wrong_type(document, "value of type embed.logRotationConfig")
    values = {str(key).lower(): value for key, value in document.items() if value is not None}
    size_mib = _count(values, "maxsize")
    return Rotation(
        size_bytes_max=(size_mib or _SIZE_MIB_DEFAULT) * MIB,
        age_days_max=_count(values, "maxage"),
        backups_max=_count(values, "maxbackups"),
        local_time=_switch(values, "localtime"),
        compress=_switch(values, "compress"),
    )


def _count(values: dict[str, Any], name: str) -> int:
    value = values.get(name, 0)
    if type(value) is not int or not -_INT64_MAX <= value <= _INT64_MAX:
        raise _wrong_type(value, f"struct field logRotationConfig.{name} of type int")
    if value < 0:
        raise ConfigError(f"invalid log rotation config: {name} must not be negative")
    return value


def _switch(values: dict[str, Any], name: str) -> bool:
    value = values.get(name, False)
    if type(value) is not bool:
        raise _wrong_type(value, f"struct field logRotationConfig.{name} of type bool")
    return value


def _wrong_type(value: Any, where: str) -> ConfigError:
    """Return Go's type error, which includes the value of a number that does not fit."""
    text = describe_type_error(value, where, show_number=where.endswith("int"))
    return ConfigError(f"invalid log rotation config: {text}")


class RotatedFile:
    """A rotating log file, with retention and compression in a background thread.

    Raises:
        OSError: The file cannot be opened or written.
    """

    def __init__(self, path: str, rotation: Rotation) -> None:
        if not path:
            raise FileNotFoundError(2, "No such file or directory")  # 2 is ENOENT
        self._path = Path(path)
        self._rotation = rotation
        self._tidying: threading.Thread | None = None
        self._file = self._path.open("ab", buffering=0)
        self._size_bytes = self._file.tell()
        self._tidy()

    def write(self, data: bytes) -> None:
        """Write whole lines, rotating first if they would exceed the size limit."""
        if self._size_bytes and self._size_bytes + len(data) > self._rotation.size_bytes_max:
            with contextlib.suppress(OSError):  # if rotation fails, the file keeps growing
                self._rotate()
        while data:
            written = self._file.write(data)
            self._size_bytes += written
            data = data[written:]

    def close(self) -> None:
        """Close the file, and finish compressing and deleting old ones."""
        self._file.close()
        if self._tidying is not None:
            self._tidying.join()
            self._tidy_now()  # for files rotated while the thread was running

    def _rotate(self) -> None:
        now = datetime.now(UTC)
        if self._rotation.local_time:
            now = now.astimezone()
        name = self._rotated_name(now)
        while self._is_taken(name):  # two rotations in one millisecond
            now += timedelta(milliseconds=1)
            name = self._rotated_name(now)
        mode = self._path.stat().st_mode & 0o777
        self._path.rename(self._path.with_name(name))
        begun = self._path.open("ab", buffering=0)
        self._file.close()
        self._file, self._size_bytes = begun, 0
        self._path.chmod(mode)
        self._tidy()

    def _is_taken(self, name: str) -> bool:
        """Check the plain name first: it is deleted only after the compressed file exists."""
        return any(self._path.with_name(one).exists() for one in (name, name + _GZIP))

    def _rotated_name(self, time: datetime) -> str:
        stamp = f"{time:%Y-%m-%dT%H-%M-%S}.{time.microsecond // 1000:03d}"
        return f"{self._path.stem}-{stamp}{self._path.suffix}"

    def _tidy(self) -> None:
        """Start deleting and compressing old files on a thread, if the settings ask for it."""
        rotation = self._rotation
        if not (rotation.age_days_max or rotation.backups_max or rotation.compress):
            return
        if self._tidying is not None:
            self._tidying.join(0)
            if self._tidying.is_alive():
                return  # still running; the next run catches up
        self._tidying = start_or_call(self._tidy_now, "kvorum-log-retention")

    def _tidy_now(self) -> None:
        rotation = self._rotation
        rotated = self._old_files()
        doomed: list[Path] = []
        if rotation.backups_max:
            stamps = sorted({stamp for stamp, _ in rotated}, reverse=True)[: rotation.backups_max]
            doomed += [path for stamp, path in rotated if stamp not in stamps]
        if rotation.age_days_max:
            oldest = datetime.now(UTC) - timedelta(days=rotation.age_days_max)
            doomed += [path for stamp, path in rotated if self._time_of(stamp) < oldest]
        for path in doomed:
            discard(path)
        if rotation.compress:
            for _, path in rotated:
                if path not in doomed and path.suffix != _GZIP:
                    with contextlib.suppress(OSError):  # on a full disk it stays uncompressed
                        _compress(path)

    def _old_files(self) -> list[tuple[str, Path]]:
        """Return the timestamp and path of each rotated file."""
        found = []
        head, tail = f"{self._path.stem}-", self._path.suffix
        for path in self._path.parent.glob("*"):  # nothing, if it cannot be listed
            name = path.name.removesuffix(_GZIP)
            if name.startswith(head) and name.endswith(tail):
                stamp = name[len(head) : len(name) - len(tail)]
                if _TIME.fullmatch(stamp):
                    found.append((stamp, path))
        return found

    def _time_of(self, stamp: str) -> datetime:
        try:
            time = datetime.fromisoformat(stamp.replace("-", ""))  # `strptime` loads a module
        except ValueError:
            return datetime.now(UTC)  # not one of our files, so keep it
        return time.astimezone() if self._rotation.local_time else time.replace(tzinfo=UTC)


def _compress(path: Path) -> None:
    """Replace a file by `path.gz`. A crash leaves at least one of them intact."""
    target = path.with_name(path.name + _GZIP)
    building = path.with_name(path.name + ".tmp")
    with path.open("rb") as source, building.open("wb") as packed:
        building.chmod(path.stat().st_mode & 0o777)
        with gzip.GzipFile(filename=path.name, mode="wb", fileobj=packed) as packer:
            shutil.copyfileobj(source, packer)
    building.rename(target)
    path.unlink(missing_ok=True)
