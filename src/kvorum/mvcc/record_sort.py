"""Filters and sorts live keys by the revisions and versions in their index records.

A lock or an election asks for the oldest or newest of all its waiters, so the cost of each key that
is not returned decides its speed. The numbers stay big-endian bytes, which compare alike.
"""

from itertools import compress
from typing import Final

from kvorum.mvcc.record import CREATE_AT, FIRST_VERSION, OLDER_AT, VERSION_AT
from kvorum.mvcc.revision import PUT_ROW_BYTES, first_row
from kvorum.proto.rpc_pb2 import RangeRequest

_KEY: Final[int] = RangeRequest.KEY
_CREATE: Final[int] = RangeRequest.CREATE
_MOD: Final[int] = RangeRequest.MOD


def select_records(
    records: list[bytes], request: RangeRequest, limit: int
) -> tuple[list[bytes], int]:
    """Filter, sort and limit records that are in key order. Ties stay in that order.

    Returns:
        At most `limit` records (0: all), and the number of those that pass the filters.
    """
    target: int = request.sort_target
    descending = request.sort_order == RangeRequest.DESCEND
    fields = [] if target == _KEY else fields_of(records, target)
    for bounded, low, high in (
        (_CREATE, request.min_create_revision, request.max_create_revision),
        (_MOD, request.min_mod_revision, request.max_mod_revision),
    ):
        if low or high:
            passes = _within(
                fields if bounded == target else fields_of(records, bounded), low, high
            )
            records, fields = list(compress(records, passes)), list(compress(fields, passes))
    matching = len(records)
    if not fields:
        return (records[::-1] if descending else records)[: limit or matching], matching
    if limit == 1:
        return [records[fields.index(max(fields) if descending else min(fields))]], matching
    order = sorted(range(matching), key=fields.__getitem__, reverse=descending)
    return [records[at] for at in order[: limit or matching]], matching


def fields_of(records: list[bytes], target: int) -> list[bytes]:
    """Return each record's mod revision, create revision or version."""
    if target == _MOD:
        return [record[:8] for record in records]  # a record starts with its mod revision
    if target == _CREATE:
        return [
            record[:8] if len(record) == PUT_ROW_BYTES else record[CREATE_AT:VERSION_AT]
            for record in records
        ]
    return [record[VERSION_AT:OLDER_AT] or FIRST_VERSION for record in records]


def _within(revisions: list[bytes], low: int, high: int) -> list[bool]:
    """Return whether each revision is in `[low, high]`; 0 is no bound."""
    # Revisions are positive, so the revision 0 can stand for a negative bound.
    last = first_row(max(high, 0)) if high else b"\xff"
    if low <= 0:
        return [revision <= last for revision in revisions]
    first = first_row(low)
    return [first <= revision <= last for revision in revisions]
