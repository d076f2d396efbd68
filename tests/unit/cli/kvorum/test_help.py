"""What `kvorum --help` shows to somebody who sees it for the first time."""

from __future__ import annotations

import pytest

from kvorum.cli.kvorum.program import run
from kvorum.cli.kvorum.root import ROOT


def told(capfd: pytest.CaptureFixture[str], *words: str) -> str:
    assert run([*words, "--help"]) == 0
    return capfd.readouterr().out


def test_the_first_help_fits_on_a_screen_and_leads_on(capfd: pytest.CaptureFixture[str]) -> None:
    text = told(capfd)
    assert len(text.splitlines()) <= 50
    assert not [name for name in ROOT.names if f"\n  {name} " not in text]
    assert "\n  keys COMMAND " in text
    assert "Run 'kvorum COMMAND --help' for more." in text


def test_the_help_of_a_group_shows_its_commands(capfd: pytest.CaptureFixture[str]) -> None:
    text = told(capfd, "keys")
    assert "\n  rollback  Roll back all keys" in text
    assert "Run 'kvorum keys COMMAND --help' for more." in text
    text = told(capfd, "deploy")
    assert "Usage: kvorum deploy [flags] FILE\n" in text
    assert "Run 'kvorum deploy FILE --help' for more." in text
