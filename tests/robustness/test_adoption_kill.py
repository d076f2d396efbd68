"""After a `kill -9` at any step of an adoption, stock etcd and Kvorum start with everything."""

import shutil
from pathlib import Path

import pytest

from tests.support.datadir.stock_directory import StockDirectory
from tests.support.interop.adoption import State, run_as, state_of
from tests.support.kill_points import killed_copies
from tests.support.servers import start_server, under_test_is_stock

pytestmark = [
    pytest.mark.skipif(under_test_is_stock(), reason="stock etcd adopts nothing"),
]


def everything(state: State) -> tuple[object, ...]:
    """What must never change; the rest is what a program says of itself when it starts."""
    return (state.cluster_id, state.member_id, state.revision, state.keys, state.hash_kv)


@pytest.mark.extended
def test_adoption_survives_kill_9(tmp_path: Path) -> None:
    stock = StockDirectory(tmp_path / "stock")
    for number in range(200):
        stock.put(b"key/%06d" % number, b"v" * 1024)
    stock.v2("PUT", "/0/version", "3.5.0")
    stock.write()
    copies = killed_copies("adopt", stock.path, tmp_path / "killed")
    states = {(copy / "member/snap/db").read_bytes(): copy for copy in copies}
    assert len(states) > 2  # before, within and after the commit
    data_dir = shutil.copytree(stock.path, tmp_path / "data")
    with start_server("stock3.5", data_dir=data_dir) as server:
        expected = everything(state_of(server))
        for copy in states.values():
            for program in ("stock3.5", "kvorum"):
                server.kill9()
                shutil.rmtree(data_dir)
                shutil.copytree(copy, data_dir)
                run_as(server, program)
                assert everything(state_of(server)) == expected
