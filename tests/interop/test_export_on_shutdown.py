"""Data directories that a stopped member of ours leaves to stock etcd.

A member that is stopped while a downgrade is under way does so, and with `--format-on-stop=etcd` it
does so at every stop. Clusters under writes are in `tests/runbook/test_downgrade.py`.
"""

from __future__ import annotations

import signal

import pytest

from kvorum.storage.bbolt import is_bolt
from tests.support.commands import output_of
from tests.support.interop.adoption import State, run_as, state_of, write
from tests.support.servers import Server, start_server, under_test_is_stock

pytestmark = pytest.mark.skipif(under_test_is_stock(), reason="stock etcd has one format")


def downgrade(server: Server, *arguments: str) -> str:
    return output_of(f"--endpoints={server.client_url}", "downgrade", *arguments)


def is_stocks(server: Server) -> bool:
    return is_bolt(server.data_dir / "member" / "snap" / "db")


def seen(state: State) -> tuple[object, ...]:
    """What must be the same whoever serves it."""
    return (state.cluster_id, state.member_id, state.revision, state.keys, state.leases)


def test_shutdown_during_downgrade_exports_for_stock_35() -> None:
    with start_server() as server:
        write(server, "kvorum", 40)
        before = state_of(server)
        downgrade(server, "enable", "3.5")
        assert server.terminate() == -signal.SIGTERM
        assert is_stocks(server)
        assert "exported the data directory to etcd's format" in server.log_text()
        run_as(server, "stock3.5")
        assert seen(state_of(server)) == seen(before)
        write(server, "stock", 40)
        before = state_of(server)
        server.terminate()
        run_as(server, "kvorum")
        assert seen(state_of(server)) == seen(before)
        # Stock was not there for long enough to end the downgrade.
        downgrade(server, "cancel")
        server.terminate()
        assert not is_stocks(server)
        server.restart()


def test_format_on_stop_etcd_exports_for_stock_36() -> None:
    with start_server(extra_flags=["--format-on-stop=etcd"]) as server:
        write(server, "kvorum", 40)
        before = state_of(server)
        assert server.process is not None
        server.process.send_signal(signal.SIGINT)
        assert server.wait_exit() == -signal.SIGINT
        run_as(server, "stock3.6")
        assert seen(state_of(server)) == seen(before)
        server.terminate()
        run_as(server, "kvorum", "--format-on-stop=etcd")
        assert seen(state_of(server)) == seen(before)
        server.kill9()
        assert not is_stocks(server)
