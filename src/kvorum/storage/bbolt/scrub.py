"""One step of a scrub: it reads pages of a tree from the disk, and checks all of them.

It also compares each page with its copy in the page cache. That reveals a lost write, whose page is
valid by itself, and damage that only the cache has.
"""

from contextlib import closing
from dataclasses import dataclass, field
from typing import Final

from kvorum.errors import CorruptionError
from kvorum.storage.bbolt.engine import View
from kvorum.storage.bbolt.format import BRANCH, BUCKET_FLAG
from kvorum.storage.bbolt.nodes import Branch, Node, nodes_from, page_of
from kvorum.storage.bbolt.pages import (
    BadPage,
    Page,
    Pages,
    bad_row,
    branch_children,
    damaged_places,
    has_checksums,
    leaf_rows,
    parse_leaf,
)
from kvorum.storage.buckets import BUCKETS, Bucket
from kvorum.storage.direct_reads import DirectFile

STEP_BYTES: Final = 1 << 20
STEP_READS: Final = 16
"""A step ends with the leaf that takes it to either number. Its commit is pinned meanwhile."""


@dataclass(slots=True)
class Scrubbed:
    """What a step has found, and what it has asked of the disk."""

    next_key: bytes | None = None
    """Where the next step starts; None at the end of the bucket."""
    errors: list[CorruptionError] = field(default_factory=list)
    unchecked: list[tuple[bytes, int]] = field(default_factory=list)
    """The first key and the size of each sound leaf that has no checksums."""
    reads_count: int = 0
    read_bytes: int = 0


def scrub_step(view: View, bucket: Bucket, start: bytes) -> Scrubbed:
    """Check some pages of a bucket, from the key `start` on. Any thread may call it."""
    with closing(DirectFile(view.path, view.fd)) as file:
        step = _Step(file, Pages(view.path, file.read, view.meta), bucket.name, view.meta.root)
        if bucket is BUCKETS[0] and not start:
            step.check(view.meta.root, low=b"", high=None)  # the list of buckets is in no bucket
        leaves_count = 0
        for node, low, high in nodes_from(view.roots[bucket.index], start):
            if leaves_count and (
                step.checked_bytes >= STEP_BYTES or file.reads_count >= STEP_READS
            ):
                step.found.next_key = low
                break
            if isinstance(node, int) or low >= start:  # an earlier step checked the other branches
                step.check(node, low, high)
            leaves_count += isinstance(node, int)
        step.found.reads_count, step.found.read_bytes = file.reads_count, file.read_bytes
    return step.found


class _Step:
    def __init__(self, file: DirectFile, pages: Pages, bucket: bytes, root_id: int) -> None:
        self._file, self._pages, self._bucket, self._root_id = file, pages, bucket, root_id
        self.found = Scrubbed()
        self.checked_bytes = 0

    def check(self, node: Node, low: bytes, high: bytes | None) -> None:
        """Check a page, and record its damage."""
        page_id, errors = page_of(node), self.found.errors
        errors_count = len(errors)
        try:
            kind, page = self._pages.read(page_id, low, high)
            self.checked_bytes += page[2] - page[1]  # the run's end minus its start
            if isinstance(node, Branch):
                _check_branch(node, kind, page)
            elif page_id != self._root_id:
                self._check_leaf(page_id, kind, page)
            elif kind != BRANCH:  # the root bucket, whose rows are the buckets
                leaf_rows(page_id, page, BUCKET_FLAG)
            if len(errors) == errors_count:
                self._compare_with_cache(page_id, page)
        except BadPage as bad:
            errors.append(self._pages.damaged(bad, self._bucket))
        except CorruptionError as error:  # an I/O error
            errors.append(error)

    def _check_leaf(self, page_id: int, kind: int, page: Page) -> None:
        if kind == BRANCH:
            raise BadPage(page_id, "invalid type: branch")
        rows = parse_leaf(page_id, page, element_flag=0)
        damaged = damaged_places(page, rows, self._bucket)
        for place in damaged:
            bad = bad_row(page_id, rows[place])
            self.found.errors.append(self._pages.damaged(bad, self._bucket))
        if not (damaged or has_checksums(page)):
            self.found.unchecked.append((rows[0][0], page[2] - page[1]))  # first key, size

    def _compare_with_cache(self, page_id: int, page: Page) -> None:
        data, base, end, _, _ = page
        cached = self._file.cached(page_id * self._pages.page_size, end - base)
        if cached is not None and cached != data[base:end]:
            raise BadPage(page_id, "the disk has other content than the page cache")


def _check_branch(branch: Branch, kind: int, page: Page) -> None:
    # Reads use the branch in memory, but a snapshot and the next start need the file's.
    expected = branch.keys, [*map(page_of, branch.children)]
    if kind != BRANCH or branch_children(branch.page_id, page) != expected:
        raise BadPage(branch.page_id, "it has changed since the file was opened")
