"""The API of the views Cluster, Space and Backups."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

from tests.console.conftest import Site
from tests.runbook.ops_cli import kvorum


def test_restore_command_restores_the_chosen_revision(site: Site, tmp_path: Path) -> None:
    assert site.root.post("restore-command", point=str(site.gap)).error == (400, "invalid")
    time = site.root.call("backups")["backups"][0]["time"]
    for point in (str(site.gap - 1), time):
        words = shlex.split(site.root.call("restore-command", point=point)["command"])
        done = kvorum(*words[1:], f"--data-dir={tmp_path / 'new'}", "--dry-run", "--output=json")
        assert json.loads(done.stdout)["revision"] == site.gap - 1
