"""How the source must look, where no linter checks it. The lists of exceptions only shrink."""

from __future__ import annotations

import ast
import re
import tomllib
from collections.abc import Callable, Iterator
from graphlib import TopologicalSorter
from pathlib import Path
from typing import TypeVar

from tests.source import tree_of

ROOT = Path(__file__).parents[1]
SOURCE = ROOT / "src" / "kvorum"
FILE_LINES_MAX = 600
FUNCTION_LINES_MAX = 70

LONG_FUNCTIONS: dict[str, str] = {}
"""`file:function` → why it may be longer than FUNCTION_LINES_MAX."""

PRINTS_OUTSIDE_CLI: dict[str, str] = {}
"""File → why it prints."""

T = TypeVar("T")

STANDARD_TERMS = {
    "betweens": "proxies",
    "cures?": "remediation, auto-recovery",
    "folders?": "directory, prefix",
    "founders?": "initial members",
    "heirs?": "transferee, subclass",
    "pieces?": "chunk, incremental segment",
    "pulse": "heartbeat thread",
    "strangers?": "unauthenticated clients",
    "under way": "in flight, in progress",
    "upkeep": "maintenance",
}
"""A paraphrase that users cannot search for → the term that they do search for."""

_PROSE = re.compile(r'""".*?"""|# [^\n]*', re.DOTALL)
_CODE_SPAN = re.compile(r"`[^`]*`|^ +\w+: ", re.MULTILINE)
_UNFINISHED = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b")


def generated(path: Path) -> bool:
    return path.name.endswith("_pb2.py")


FILES = sorted(path for path in SOURCE.rglob("*.py") if not generated(path))


def name_of(path: Path) -> str:
    return path.relative_to(SOURCE).as_posix()


def breaches(found_in: Callable[[Path], T]) -> dict[str, T]:
    """What a rule finds, by file. One test a rule: one a file took 10 s more."""
    assert FILES
    return {name_of(path): found for path in FILES if (found := found_in(path))}


def functions(
    tree: ast.AST, prefix: str = ""
) -> Iterator[tuple[str, ast.FunctionDef | ast.AsyncFunctionDef]]:
    """All functions with their qualified names, nested ones too."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield f"{prefix}{node.name}", node
            yield from functions(node, f"{prefix}{node.name}.")
        elif isinstance(node, ast.ClassDef):
            yield from functions(node, f"{prefix}{node.name}.")
        else:
            yield from functions(node, prefix)


def is_public(name: str) -> bool:
    return not any(part.startswith("_") and part != "__init__" for part in name.split("."))


def untyped(node: ast.FunctionDef | ast.AsyncFunctionDef) -> list[str]:
    """Parameters without a type; `return` stands for the result."""
    given = [*node.args.posonlyargs, *node.args.args, *node.args.kwonlyargs]
    given += [one for one in (node.args.vararg, node.args.kwarg) if one is not None]
    missing = [
        one.arg for one in given if one.annotation is None and one.arg not in {"self", "cls"}
    ]
    return missing if node.returns is not None else [*missing, "return"]


def test_a_file_is_short_enough_to_be_read() -> None:
    def too_many(path: Path) -> int:
        count = len(path.read_text(encoding="utf-8").splitlines())
        return count if count > FILE_LINES_MAX else 0

    assert not breaches(too_many), "so many lines: split it by noun"


def test_a_function_fits_on_a_page() -> None:
    def long(path: Path) -> dict[str, int]:
        return {
            name: count
            for name, node in functions(tree_of(path))
            if (count := (node.end_lineno or 0) - node.lineno + 1) > FUNCTION_LINES_MAX
            and f"{name_of(path)}:{name}" not in LONG_FUNCTIONS
        }

    assert not breaches(long), "ifs belong in the parent function, loops in helpers"


def test_every_exception_is_needed_still() -> None:
    lengths = {
        f"{name_of(path)}:{name}": (node.end_lineno or 0) - node.lineno + 1
        for path in FILES
        for name, node in functions(tree_of(path))
    }
    unneeded = [one for one in LONG_FUNCTIONS if lengths.get(one, 0) <= FUNCTION_LINES_MAX]
    assert not unneeded
    assert all(LONG_FUNCTIONS.values()), "each needs a reason"


def test_only_commands_print() -> None:
    def printing(path: Path) -> list[int]:
        if path.is_relative_to(SOURCE / "cli") or name_of(path) in PRINTS_OUTSIDE_CLI:
            return []
        return [
            node.lineno
            for node in ast.walk(tree_of(path))
            if isinstance(node, ast.Call)
            and isinstance(node.func, ast.Name)
            and node.func.id == "print"
        ]

    assert not breaches(printing), "use the logger"


def test_no_error_is_caught_without_a_name() -> None:
    def nameless(path: Path) -> list[int]:
        return [
            node.lineno
            for node in ast.walk(tree_of(path))
            if isinstance(node, ast.ExceptHandler) and node.type is None
        ]

    assert not breaches(nameless), "`except:` also catches the interrupt that ends the program"


def test_an_error_has_a_name_of_its_own_where_code_is_compiled() -> None:
    """mypyc takes the type of the first one: an error of another type would raise a TypeError."""
    reused = [
        f"{name_of(path)}:{name}: {error}"
        for path in compiled()
        for name, function in functions(tree_of(path))
        for error, kinds in caught(function).items()
        if len(kinds) > 1
    ]
    assert not reused


def test_a_class_that_is_not_compiled_inherits_from_none_that_is() -> None:
    modules = {"kvorum." + name_of(path)[:-3].replace("/", ".") for path in compiled()}

    def heirs(path: Path) -> list[str]:
        tree = tree_of(path)
        parts = (name.rpartition(".") for name in imported(tree))
        theirs = {name for module, _, name in parts if module in modules}
        return [
            node.name
            for node in ast.walk(tree)
            if isinstance(node, ast.ClassDef)
            and theirs & {base.id for base in node.bases if isinstance(base, ast.Name)}
        ]

    assert not {path for path in breaches(heirs) if SOURCE / path not in compiled()}


def compiled() -> set[Path]:
    """The modules that `make wheel` compiles."""
    hook = tomllib.loads((ROOT / "pyproject.toml").read_text())
    for key in ("tool", "hatch", "build", "targets", "wheel", "hooks", "custom", "modules"):
        hook = hook[key]
    paths = {SOURCE / folder / f"{name}.py" for folder, names in hook.items() for name in names}
    assert paths
    return paths


def caught(function: ast.AST) -> dict[str, set[str]]:
    """Types of the errors that are caught in a function, by the name that they get."""
    kinds: dict[str, set[str]] = {}
    for node in ast.walk(function):
        if isinstance(node, ast.ExceptHandler) and node.name and node.type:
            kinds.setdefault(node.name, set()).add(ast.unparse(node.type))
    return kinds


def test_nothing_is_left_for_later() -> None:
    def unfinished(path: Path) -> list[str]:
        return [
            f"{number}: {line.strip()}"
            for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), start=1)
            if _UNFINISHED.search(line)
        ]

    assert not breaches(unfinished), "finish it, or open an issue"


def paraphrases(text: str) -> dict[str, str]:
    """Code spans and argument names are exempt: released names and error texts stay."""
    prose = _CODE_SPAN.sub("", text).lower()
    found = set(re.findall(rf"\b(?:{'|'.join(STANDARD_TERMS)})\b", prose))
    return {
        word: term for word in found for old, term in STANDARD_TERMS.items() if re.match(old, word)
    }


def test_docstrings_comments_and_docs_use_standard_terms() -> None:
    assert not breaches(lambda path: paraphrases(" ".join(_PROSE.findall(path.read_text()))))
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    assert not {page.name: found for page in pages if (found := paraphrases(page.read_text()))}


def test_public_functions_are_typed() -> None:
    def holes(path: Path) -> dict[str, list[str]]:
        return {
            name: missing
            for name, node in functions(tree_of(path))
            if is_public(name) and (missing := untyped(node))
        }

    assert not breaches(holes)


def imported(tree: ast.AST) -> Iterator[str]:
    """Modules that run for this one; what only a type checker reads is left out."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.If) and getattr(node.test, "id", "") == "TYPE_CHECKING":
            continue
        if isinstance(node, ast.ImportFrom) and node.module:
            yield from (f"{node.module}.{one.name}" for one in node.names)
        yield from imported(node)


def test_no_folders_need_each_other_in_a_circle() -> None:
    """Two folders side by side, or more: one can be read, and changed, without the others."""
    needs: dict[tuple[str, ...], set[tuple[str, ...]]] = {}
    for path in FILES:
        own = path.relative_to(SOURCE.parent).parent.parts
        for module in imported(tree_of(path)):
            other = tuple(module.split("."))
            while other and not SOURCE.parent.joinpath(*other).is_dir():
                other = other[:-1]
            common = next(
                (n for n, (a, b) in enumerate(zip(own, other, strict=False)) if a != b), 0
            )
            if common:
                needs.setdefault(own[: common + 1], set()).add(other[: common + 1])
    assert len(needs) > 30
    TopologicalSorter(needs).prepare()  # raises a CycleError that names the folders


def test_the_server_can_be_seen_at_one_look() -> None:
    server = SOURCE / "server"
    assert len({path.relative_to(server).parts[0] for path in server.rglob("*.py")}) <= 15


def test_the_rules_catch_what_they_are_for() -> None:
    tree = ast.parse("class A:\n    def f(self, a, *b: int, **c):\n        pass\n")
    ((name, node),) = functions(tree)
    assert (name, is_public(name), untyped(node)) == ("A.f", True, ["a", "c", "return"])
    assert not is_public("A._f")
    assert paraphrases("Founders use `--folder`.") == {"founders": "initial members"}
    assert _UNFINISHED.search("# TO" + "DO: later")


def test_unit_tests_mirror_the_source() -> None:
    """`test_NAME.py` or `test_NAME_ASPECT.py`, where NAME is a module or the package itself."""
    unit = ROOT / "tests" / "unit"

    def has_subject(path: Path) -> bool:
        package = SOURCE / path.parent.relative_to(unit)
        names = {package.name, *(module.stem.strip("_") for module in package.glob("*"))}
        return package.is_dir() and any(f"{path.stem}_".startswith(f"test_{n}_") for n in names)

    assert not [str(p.relative_to(unit)) for p in unit.rglob("test_*.py") if not has_subject(p)]
