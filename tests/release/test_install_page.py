"""The procedures of docs/install.md, with the output that the page shows."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.release.containers import ROOT, require_archive
from tests.runbook.manual_operator import Operator, following_the_manual

pytestmark = pytest.mark.extended


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    """Somebody who has Python, but not Kvorum."""
    with following_the_manual(tmp_path, f"{sys.base_prefix}/bin:{os.defpath}") as operator:
        operator.variables["PYTHONPATH"] = ""
        yield operator


def test_archive(operator: Operator, tmp_path: Path) -> None:
    archive = require_archive()
    for name in (archive.name, f"{archive.name}.sha256"):
        (operator.home / name).symlink_to(archive.with_name(name))
    (tmp_path / "opt").mkdir()
    architecture = archive.name.removesuffix(".tar.gz").rpartition("-")[2]
    operator.places |= {"/opt": str(tmp_path / "opt"), "amd64": architecture}
    operator.open("install.md", "Archive")
    operator.run_rest()


def test_from_source(operator: Operator) -> None:
    subprocess.run(["git", "clone", "--quiet", "--shared", ROOT, operator.home], check=True)
    operator.open("install.md", "From source")
    operator.run_rest()
