"""`kvorum defrag` takes the empty flags that a template for etcd-defrag renders."""

from tests.support.programs import run_python
from tests.support.servers import start_server


def test_defrag_accepts_an_empty_rule_and_user_but_other_commands_do_not() -> None:
    kvorum = "-m", "kvorum.cli.kvorum"
    with start_server() as server:
        flags = f"--endpoints={server.target}", "--user="
        done = run_python(*kvorum, "defrag", "--dry-run", "--defrag-rule=", *flags)
        assert done.returncode == 0, done.stderr
        assert "would be defragmented" in done.stdout
        assert "--user must not be empty" in run_python(*kvorum, "doctor", *flags).stderr
