"""`kvorum recover-quorum`: two of three disks are lost, and the third one carries on."""

import shlex
import shutil
import signal
import socket
from pathlib import Path

import pytest

from tests.support.background import background_runs, start_with_printed_flags
from tests.support.cluster import start_cluster, start_member
from tests.support.commands import output_of
from tests.support.ops_cli import FAILED, NOT_CHECKED, answer_of, kvorum
from tests.support.params import extended
from tests.support.servers import free_port
from tests.support.waiting import wait_until


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.parametrize(
    "kind",
    [
        extended("kvorum"),
        "stock3.5",
        pytest.param("stock3.4", marks=pytest.mark.soak),
        pytest.param("stock3.6", marks=pytest.mark.soak),
    ],
)
def test_recover_quorum_keeps_data_and_accepts_new_member(kind: str, tmp_path: Path) -> None:
    with start_cluster([kind] * 3) as cluster, background_runs(tmp_path) as begin:
        everybody = f"--endpoints={','.join(cluster.endpoints)}"
        last = cluster.members[0]
        at, data_dir = f"--endpoints={last.client_url}", f"--data-dir={last.data_dir}"
        for key in ("k/0", "k/10"):
            output_of(at, "put", key, "v")
        cluster.wait_equal_hashes()

        refused = kvorum("recover-quorum", everybody)
        assert (refused.returncode, refused.stdout) == (3, "")
        assert "the cluster has quorum" in refused.stderr
        cluster.kill(1)
        cluster.kill(2)
        told = answer_of("recover-quorum", at)
        assert told["newest"] == "m1"

        running = kvorum("recover-quorum", data_dir)
        assert running.returncode == 2
        assert "in use by a running member; stop that member first" in running.stderr
        cluster.kill(0)
        cluster.members[1].start()  # it finds no majority, and serves no client
        wait_until(lambda: is_listening(cluster.members[1].peer_port), "m2 listens")
        two = kvorum("recover-quorum", data_dir)
        assert two.returncode == 3
        assert "still running: m2 (" in two.stderr
        cluster.kill(1)

        run = begin("recover-quorum", data_dir)
        run.wait_for_output("removing the other members")
        run.kill()
        told = answer_of("recover-quorum", data_dir)
        assert Path(told["copy"]).name == "m1.before-recovery-1"

        last.start()
        cluster.wait_healthy(0)
        listed = answer_of("member", "list", at)
        assert [one["name"] for one in listed["members"]] == ["m1"]
        assert output_of(at, "get", "k/", "--prefix", "--keys-only").split() == ["k/0", "k/10"]

        # The others are not added yet.
        report = answer_of("doctor", everybody, "--sample-time=0", code=NOT_CHECKED)
        unknown = [one["target"] for one in report["findings"] if one["severity"] == "unknown"]
        assert (report["verdict"], unknown) == ("unverified", cluster.endpoints[1:])
        assert kvorum("member", "list", everybody).stderr.count("does not respond") == 2

        _, *printed = shlex.split(told["next"][0])
        run = begin(*printed, at, f"--client-url=http://127.0.0.1:{free_port()}")
        shutil.rmtree(cluster.members[1].data_dir)
        fourth = start_with_printed_flags(cluster, kind, run.command_of("m2"))
        run.wait_done()
        cluster.wait_equal_hashes([0, fourth])


@pytest.mark.parametrize("number", [signal.SIGINT, extended(signal.SIGTERM)])
def test_interrupted_recovery_says_how_to_resume(number: int, tmp_path: Path) -> None:
    # Python imports this module at its start. It holds the temporary member until its parent ends.
    (tmp_path / "sitecustomize.py").write_text(
        "import os, sys\n"
        "if 'force-new-cluster' in sys.orig_argv:\n"
        "    os.read(0, 1)\n"
        "    os._exit(1)\n"
    )
    with start_member("kvorum") as member, background_runs(tmp_path) as begin:
        output_of(f"--endpoints={member.target}", "put", "key", "value")
        member.terminate()
        words = ("recover-quorum", f"--data-dir={member.data_dir}")
        run = begin(*words, env={"PYTHONPATH": str(tmp_path)})
        assert run.wait_for_output("removing the other members"), run.text
        run.process.send_signal(number)
        assert run.process.wait() == -number
        assert run.text.endswith("the same command again, which resumes it\n")
        resumed = kvorum(*words)
        assert "an earlier run was interrupted" in resumed.stderr
        assert "Verified at revision 2." in resumed.stdout


@pytest.mark.extended
def test_recover_quorum_names_the_offline_way_if_no_survivor_answers() -> None:
    done = kvorum("recover-quorum", f"--endpoints=127.0.0.1:{free_port()}")
    assert done.returncode == FAILED
    assert "no endpoint is reachable" in done.stderr
    assert "--data-dir=DIR --dry-run" in done.stderr
