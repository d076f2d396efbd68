"""`put` and `txn` stop reading an endless input."""

from io import BytesIO

import pytest

from kvorum.cli.etcdctl import request_input
from kvorum.cli.etcdctl.commands.txn import _read_transaction
from kvorum.cli.etcdctl.request_input import RequestInput
from kvorum.cli.shared.exits import CommandError


def test_txn_is_read_in_order_up_to_max_request_bytes(monkeypatch):
    keys = [b"%d" % number for number in range(1100)]
    text = b"\n%b\n\n" % b"".join(b"del %b\n" % key for key in keys)
    stream = BytesIO(text * 2)
    monkeypatch.setattr(request_input, "stdin", lambda: stream)
    monkeypatch.setattr(request_input, "MAX_INPUT_BYTES", 10)
    request = _read_transaction(RequestInput(lambda: len(text)), interactive=False)
    assert [operation.request_delete_range.key for operation in request.success] == keys
    with pytest.raises(CommandError, match="standard input has more than"):
        _read_transaction(RequestInput(lambda: len(text) - 1), interactive=False)
