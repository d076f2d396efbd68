"""The manual's procedures have ordered parts and tested output; its promises name real tests."""

import os
import re
from pathlib import Path

import pytest

from tests.support.cases import for_each
from tests.support.runbook import manual_operator
from tests.support.transcript import DOCS, PROCEDURE_PAGES, matches, steps_of

TESTS = Path(__file__).parents[1]
SHAPE = ("**When:**", "**It worked if**", "**If it did not:**")
HELM_PAGES = ("helm.md", "helm-recovery.md", "helm-from-bitnami.md")

SHOWN = """\
ID                NAME  STATUS   ROLE
5d364feabdb6a429  m1    started  leader
fetching 000002-20261230T130812Z-7a05 of 2026-12-30T13:08:11.329Z, and 2 segments
defragmented m2: 4.6 MB -> 45 kB in 0.2 s
/mnt/m1 ends at Raft index 11, term 2
the members will start at revision 1000000004
"""


def test_output_may_differ_in_ids_times_sizes_and_padding() -> None:
    output = (
        "ID NAME STATUS ROLE\nec93b34f860464b m1 started leader\n\n"
        "fetching 000007-20270101T000000Z-0000 of 2027-01-01T00:00:00Z, and 2 segments\n"
        "defragmented m2: 1 GB -> 512 B in 30 ms\n"
        "/mnt/m1 ends at Raft index 4711, term 3\n"
        "the members will start at revision 1000000004\n"
    )
    assert matches(SHOWN, output)


@for_each(
    ("right", "wrong"),
    [
        ("m1 ", "m3 "),
        ("2 segments", "3 segments"),
        ("1000000004", "1000000005"),
        ("45 kB", "45 s"),
        ("term 2\n", "term 2: using it\n"),
        ("term 2\n", "term 2\nwarning\n"),
        ("/mnt/m1 ends at Raft index 11, term 2\n", ""),
    ],
)
def test_output_with_another_name_count_or_line_fails(right: str, wrong: str) -> None:
    assert not matches(SHOWN, SHOWN.replace(right, wrong))


def test_ellipsis_omits_only_its_own_part() -> None:
    assert matches("a\n…\nd … f\n", "a\nb\nc\nd e f\n")
    assert not matches("a\n…\nd … f\n", "a\nb\nd e\nf\n")
    assert not matches("…\nb\n…\na\n", "a\nb\n")
    assert not matches("", "a\n")


@pytest.mark.parametrize(
    ("block", "error"),
    [
        ("$ echo started\nstopped\n", "shows .* but `echo started` prints"),
        ("$ echo started; false\nstarted\n", "echo started; false"),
        ("$ echo started\nstarted\n$ echo forgotten\nforgotten\n", "were not run"),
    ],
)
def test_wrong_output_exit_code_or_skipped_command_fails_a_runbook_test(
    block: str, error: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "page.md").write_text(f"## Start\n\n```console\n{block}```\n")
    monkeypatch.setattr(manual_operator, "DOCS", tmp_path)
    monkeypatch.delenv("KVORUM_REWRITE_DOCS", raising=False)

    def run_first_command() -> None:
        with manual_operator.following_the_manual(tmp_path, os.environ["PATH"]) as operator:
            operator.open("page.md", "Start")
            operator.run()

    with pytest.raises(AssertionError, match=error):
        run_first_command()


@pytest.mark.slow
@pytest.mark.parametrize("page", PROCEDURE_PAGES)
def test_any_wrong_word_in_a_shown_output_fails(page: str) -> None:
    for step in steps_of((DOCS / page).read_text()):
        assert matches(step.shown, step.shown)
        for word in re.finditer(r"[A-Za-z]{3,}", step.shown):
            wrong = f"{step.shown[: word.start()]}WRONG{step.shown[word.end() :]}"
            assert not matches(wrong, step.shown), (step.command, word[0])


@for_each("page", PROCEDURE_PAGES)
def test_every_command_block_is_run_and_its_output_checked(page: str) -> None:
    """A test that opens a section fails unless it checks all its commands: manual_operator.py."""
    text = (DOCS / page).read_text()
    languages = set(re.findall(r"^ *```(\w*).*\n(?:.*\n)*? *```$", text, re.MULTILINE))
    assert languages - {"json", "yaml"} == {"console"}
    tests = "".join(path.read_text() for path in (TESTS / "runbook").glob("test_*.py"))
    opened = re.findall(rf'^ +operator\.open\("{page}", "([^"]+)"\)', tests, re.MULTILINE)
    steps = steps_of(text)
    assert {step.heading for step in steps} == set(opened)
    assert not [step.command for step in steps if step.shown and not re.search(r"\w", step.shown)]


@for_each("page", [*PROCEDURE_PAGES, "kubernetes.md", *HELM_PAGES])
def test_parts_of_a_procedure_are_in_order(page: str) -> None:
    """Each part is optional, so that none has to be filled with what belongs elsewhere."""
    for section in re.split(r"^## ", (DOCS / page).read_text(), flags=re.MULTILINE)[1:]:
        heading = section.partition("\n")[0]
        parts = re.findall("|".join(map(re.escape, SHAPE)), section)
        assert parts == [part for part in SHAPE if part in parts], heading


def test_each_guarantee_names_tests_that_exist() -> None:
    table = (DOCS / "concepts.md").read_text().partition("| Promise | Held by |\n")[2]
    promises = table.partition("\n\n")[0].splitlines()[1:]
    source = "".join(path.read_text() for path in TESTS.rglob("test_*.py"))
    tests = set(re.findall(r"def (test_\w+)", source))
    assert promises
    for promise in promises:
        named = set(re.findall(r"`(test_\w+)`", promise))
        assert named, promise
        assert named <= tests, promise


def test_troubleshooting_has_every_alert_and_no_other() -> None:
    alerts = re.findall(r"alert: (\w+)", (DOCS.parent / "deploy/alerts.yaml").read_text())
    listed = re.findall(r"`((?:Etcd|Kvorum)[A-Z]\w+)`", (DOCS / "troubleshooting.md").read_text())
    assert sorted(listed) == sorted(alerts)


@for_each(
    ("page", "heading"),
    [
        ("deploying.md", "Passwords"),
        ("helm.md", "Enlarge the volumes"),
        ("helm.md", "Subcharts"),
        ("kubernetes.md", "Other installers"),
        ("security.md", "Lenient members"),
        ("security.md", "Unpatched members"),
    ],
)
def test_section_that_a_released_message_or_chart_names_exists(page: str, heading: str) -> None:
    """Installed releases keep citing these, so a section that moves leaves its heading behind."""
    assert re.search(rf"^#+ {heading}$", (DOCS / page).read_text(), re.MULTILINE)


def test_helm_page_links_to_the_procedures_that_released_charts_expect_there() -> None:
    introduction = (DOCS / "helm.md").read_text().partition("\n## ")[0]
    assert not [page for page in HELM_PAGES[1:] if f"]({page})" not in introduction]
