"""The configuration page holds every flag, gate and older name, as the program knows them."""

from pathlib import Path

from kvorum.config.flags import FLAGS
from kvorum.config.gates import GATES
from tests.support.programs import run_python

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "reference" / "configuration.md"


def test_the_page_is_what_the_table_of_flags_says() -> None:
    done = run_python(str(ROOT / "tools" / "gen_config.py"), "--check")
    assert done.returncode == 0, done.stderr


def test_every_flag_and_every_gate_is_on_the_page() -> None:
    text = PAGE.read_text(encoding="utf-8")
    assert [name for name in FLAGS if f"`--{name}`" not in text] == []
    assert [name for name in GATES if f"`{name}`" not in text] == []
