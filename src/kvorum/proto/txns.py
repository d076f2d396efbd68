"""Traversal of a transaction. Iterative: stock accepts deeper nesting than Python's stack."""

from collections.abc import Iterator
from typing import Any

from kvorum.proto.rpc_pb2 import TxnRequest


def txn_parts(request: TxnRequest, *, nested: bool = True) -> Iterator[tuple[str, Any]]:
    """Yield the compares and the operations of both branches, each with its field name.

    With `nested`, the parts of nested transactions follow those of their parent.
    """
    txns = [request]
    for txn in txns:  # grows meanwhile
        for compare in txn.compare:
            yield "compare", compare
        for branch in (txn.success, txn.failure):
            for operation in branch:
                kind = operation.WhichOneof("request")
                # Empty operations too: a caller that pauses every so many parts must count them.
                yield ("", operation) if kind is None else (kind, getattr(operation, kind))
                if kind == "request_txn" and nested:
                    txns.append(operation.request_txn)
