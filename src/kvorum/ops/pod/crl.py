"""The CRL of the chart's certificate Job, as a member's Pod sees it.

A member rejects everybody while its CRL is missing, and cannot be given one without a restart. But
in an upgrade, a Pod can mount the Secret of an earlier Job, which wrote no list. Its member then
gets an empty list, which becomes a link to the real one as soon as that arrives.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event, Thread
from typing import Final

from kvorum.files.presence import path_exists
from kvorum.ops.backup.workdir import work_directory
lazy from kvorum.tls.authority import Authority

HAS_CRL: Final = b"Issued with ca.crl\n"
"""The first line of the members' `tls.crt`. It tells a lost list from one that never existed."""
POLL_INTERVAL_S: Final = 0.5


@contextmanager
def follow_crl(path: Path) -> Iterator[Path]:
    """Yield the file from which a member loads the CRL `path`. Raises ConfigError or OSError."""
    if path_exists(path) or path.with_name("tls.crt").read_bytes().startswith(HAS_CRL):
        yield path
        return
    with work_directory() as work:
        stand_in = Authority.create(work)  # a member does not check a list's signature
        stand_in.revoke([])
        link, has_ended = work / "link", Event()
        link.symlink_to(path)

        def link_once_present() -> None:
            while not has_ended.wait(POLL_INTERVAL_S):
                with suppress(OSError):  # giving up would ignore all revocations
                    if path_exists(path):
                        link.replace(stand_in.crl_path)
                        return

        thread = Thread(target=link_once_present, name="kvorum-crl")
        thread.start()
        try:
            yield stand_in.crl_path
        finally:
            has_ended.set()
            thread.join()
