"""`python small_segments.py FLAGS` is an etcd that begins a new segment of its log every 256 KiB.

It saves the index of its keys every 40 revisions. So a test of some seconds has many of the moments
at which a log goes on in another file, and at which another index begins to count.
"""

from functools import partial
from types import SimpleNamespace

from kvorum.cli.etcd.main import main
from kvorum.server import bootstrap
from kvorum.server.maintenance import index_saver, maintenance
from kvorum.wal import Wal

SEGMENT_BYTES = 256 << 10


def use_small_segments() -> None:
    # At the caller: in the compiled build, `Wal` itself cannot be patched.
    assert "Wal" in vars(bootstrap)
    bootstrap.Wal = SimpleNamespace(
        create=partial(Wal.create, segment_bytes=SEGMENT_BYTES),
        open=partial(Wal.open, segment_bytes=SEGMENT_BYTES),
    )
    index_saver.ROWS_MIN = index_saver.PAUSE_FACTOR = 0  # type: ignore[misc]
    index_saver.PAUSE_S_MIN = 0  # type: ignore[misc]
    index_saver.CHANGES_MIN = 40  # type: ignore[misc]
    maintenance.INDEX_ROUND_S = 0.02  # type: ignore[misc]


if __name__ == "__main__":
    use_small_segments()
    main()
