"""The generated modules are those of the `.proto` texts beside them."""

from pathlib import Path

import pytest
from google.protobuf import descriptor_pool

from kvorum.proto.rpc_pb2 import PutRequest
from tests.support.programs import run_python

ROOT = Path(__file__).parents[3]


def test_generated_modules_are_fresh() -> None:
    result = run_python(ROOT / "tools" / "gen_proto.py", "--check")
    assert result.returncode == 0, result.stderr


def test_our_classes_are_not_in_the_default_pool() -> None:
    assert PutRequest.DESCRIPTOR.full_name == "etcdserverpb.PutRequest"
    with pytest.raises(KeyError):
        descriptor_pool.Default().FindFileByName("kvorum/proto/rpc.proto")
