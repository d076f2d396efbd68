"""A restore that would have to guess lists its choices, and each of them restores its own data."""

import re
import shutil
from contextlib import ExitStack

import pytest

from tests.support.backups import backup_service, backups_of, keys_in
from tests.support.calls import Calls
from tests.support.ops_cli import WRONG_USE, answer_of, kvorum
from tests.support.params import extended
from tests.support.servers import start_server
from tests.support.waiting import wait_until

PEER_URL = "http://127.0.0.1:2380"
"""It is only advertised, so that clusters on different ports get the same ID."""
SAME_ID = f"--initial-cluster=m1={PEER_URL}", f"--initial-advertise-peer-urls={PEER_URL}"


def put(server, *keys):
    with Calls(server.target) as calls:
        return [calls.put(key, b"value").header.revision for key in keys][-1]


def choices(store):
    """Return the keys that each flag in the refusal restores."""
    snapshot, found = store / "restored.db", {}
    words = "restore", f"--store={store}", f"--save-snapshot={snapshot}"
    refused = kvorum(*words)
    assert (refused.returncode, snapshot.exists()) == (WRONG_USE, False), refused.stderr
    for flag in re.findall(r"--(?:lineage|backup)=\S+", refused.stderr):
        done = kvorum(*words, flag)
        found[flag] = sorted(keys_in(snapshot))
        assert f" has {len(found[flag])} key" in done.stderr
        snapshot.unlink()
    return found


def test_restore_after_an_empty_start_needs_a_flag_until_the_successor_is_backed_up(tmp_path):
    store, keys = f"--store={tmp_path}", [b"key%03d" % number for number in range(150)]
    with start_server(extra_flags=SAME_ID) as server:
        back_up = "backup", "--once", store, f"--endpoints={server.target}"
        put(server, *keys)
        lineage = answer_of(*back_up)["lineage"]
        server.kill9()
        shutil.rmtree(server.data_dir)
        server.restart()
        put(server, keys[0])  # the same first write, and so a shared witness
        warning = f"warning: a restore from {tmp_path} would refuse to choose between the lineages"
        done = kvorum(*back_up)
        assert (done.returncode, f"{warning} {lineage}, " in done.stderr) == (0, True)
        with backup_service(str(tmp_path), back_up[-1], log=(log := tmp_path / "log")):
            wait_until(lambda: warning in log.read_text(), "the service's warning")
        assert list(choices(tmp_path).values()) == [keys, keys[:1]]

        server.kill9()
        shutil.rmtree(server.data_dir)
        answer_of(
            *("restore", store, f"--lineage={lineage}", f"--data-dir={server.data_dir}"),
            *("--name=m1", *SAME_ID, "--to-revision=4", "--bump-revision=9", "--mark-compacted"),
        )
        server.restart()
        done = kvorum(*back_up)
        assert (done.returncode, "warning" in done.stderr) == (0, False)
    done = kvorum("restore", store, f"--save-snapshot={tmp_path / 'restored.db'}")
    assert (done.returncode, "revision 13 has 3 keys" in done.stderr.splitlines()) == (0, True)


@pytest.mark.parametrize(("common", "flag"), [([], "--lineage"), extended([b"both"], "--backup")])
def test_restore_needs_a_flag_if_only_segments_show_two_clusters(tmp_path, common, flag):
    (shared := tmp_path / "shared").mkdir()
    with ExitStack() as stack:
        servers = {}
        for name in ("production", "staging"):
            server = servers[name] = stack.enter_context(start_server(extra_flags=SAME_ID))
            for key in common:
                put(server, key)
            (own := tmp_path / name).mkdir()
            flags = f"--endpoints={server.target}", f"--secondary-store={shared}"
            stack.enter_context(backup_service(str(own), *flags, log=own / "log"))
            wait_until(lambda: len(backups_of(str(shared))) == len(servers), "the full backup")
        for name, server in servers.items():
            put(server, name.encode())
        wait_until(lambda: all(one.segments for one in backups_of(str(shared))), "the segments")
    found = choices(shared)
    assert sorted(found.values()) == [[*common, b"production"], [*common, b"staging"]]
    assert {choice.partition("=")[0] for choice in found} == {flag}
