"""The manual's procedures have tested output; what it names, and what names it, exists."""

import os
import re
from pathlib import Path

import pytest

from tests.support.cases import for_each
from tests.support.runbook import manual_operator
from tests.support.transcript import DOCS, PROCEDURE_PAGES, matches, steps_of

TESTS = Path(__file__).parents[1]
CITING_FOLDERS = ("src", "deploy", "examples", "client", "testing")
CITING_SUFFIXES = {".py", ".js", ".html", ".md", ".sh", ".yaml", ".json", ".tpl", ".txt"}
CITATION = re.compile(r'(?:"([^"\\]+)\\?" in )?\bdocs/([\w/-]+(?:\.md|/))')
SOURCE_LINE_BREAK = re.compile(r"""['"]?\n\s*(?:# |f?['"] )?""")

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


@pytest.mark.extended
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
    assert languages - {"json", "yaml"} <= {"console"}
    tests = "".join(path.read_text() for path in (TESTS / "runbook").glob("test_*.py"))
    opened = re.findall(rf'^ +operator\.open\(\s*"{page}", "([^"]+)"\s*\)', tests, re.MULTILINE)
    steps = steps_of(text)
    assert {step.heading for step in steps} == set(opened)
    assert not [step.command for step in steps if step.shown and not re.search(r"\w", step.shown)]


def test_each_guarantee_names_tests_that_exist() -> None:
    table = (DOCS / "start/concepts.md").read_text().partition("| Promise | Held by |\n")[2]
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
    page = (DOCS / "operate/troubleshooting.md").read_text()
    listed = re.findall(r"`((?:Etcd|Kvorum)[A-Z]\w+)`", page)
    assert sorted(listed) == sorted(alerts)


def test_each_page_and_section_that_a_message_or_comment_names_exists() -> None:
    """A citation is a path, as in `see "Passwords" in docs/reference/deployment.md`."""
    cited = {
        citation
        for folder in CITING_FOLDERS
        for path in (DOCS.parent / folder).rglob("*")
        if path.suffix in CITING_SUFFIXES
        for citation in CITATION.findall(SOURCE_LINE_BREAK.sub(" ", path.read_text()))
    }
    assert ("Subcharts", "reference/helm-chart.md") in cited  # in a template, with escaped quotes
    assert ("Other installers", "reference/kubeadm.md") in cited
    for heading, page in cited - {("", "crictl.md")}:  # that one is crictl's own
        assert (DOCS / page).exists(), page
        if heading:
            assert f"# {heading}\n" in (DOCS / page).read_text(), (heading, page)
