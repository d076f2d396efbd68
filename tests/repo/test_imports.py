"""`lazy import` is the one way to import lazily. ruff rejects an import inside a function.

The two exceptions, which keep `TYPE_CHECKING`: docs/internals/architecture.md, "Lazy imports".
"""

import ast
from collections.abc import Iterator

import pytest

from tests.repo.test_tidy import compiled, tree_of, violations

pytestmark = pytest.mark.slow

IMPORTS = (ast.Import, ast.ImportFrom)
READ_ANNOTATIONS = {"dataclass", "part", "NamedTuple", "Protocol", "TypedDict"}


def teardown_module() -> None:
    tree_of.cache_clear()


def bound_by(statements: list[ast.stmt]) -> set[str]:
    imports = (one for one in statements if isinstance(one, IMPORTS))
    return {name.asname or name.name.partition(".")[0] for one in imports for name in one.names}


def lazy_names(tree: ast.Module) -> set[str]:
    return bound_by([one for one in tree.body if getattr(one, "is_lazy", False)])


def checker_names(tree: ast.Module) -> set[str]:
    blocks = (one for one in tree.body if isinstance(one, ast.If))
    return bound_by(
        [s for one in blocks if "TYPE_CHECKING" in names_in(one.test) for s in one.body]
    )


def names_in(*nodes: ast.AST) -> set[str]:
    return {one.id for node in nodes for one in ast.walk(node) if isinstance(one, ast.Name)}


def field_types(tree: ast.Module) -> Iterator[ast.expr]:
    """The annotations that are evaluated when their class is created."""
    for node in (one for one in tree.body if isinstance(one, ast.ClassDef)):
        if names_in(*node.decorator_list, *node.bases) & READ_ANNOTATIONS:
            yield from (one.annotation for one in node.body if isinstance(one, ast.AnnAssign))


def test_compiled_modules_import_nothing_lazily() -> None:
    """mypyc compiles `lazy import` as an ordinary import, without a warning."""
    modules = compiled()
    assert not violations(lambda path: path in modules and lazy_names(tree_of(path)))


def test_no_field_has_a_lazy_type() -> None:
    """The class would load it, as `peer/options.py` would load OpenSSL."""
    assert not violations(
        lambda path: lazy_names(tree_of(path)) & names_in(*field_types(tree_of(path)))
    )


def test_type_checking_is_only_for_compiled_modules_and_fields() -> None:
    modules = compiled()

    def needless(path):
        tree = tree_of(path)
        return path not in modules and checker_names(tree) - names_in(*field_types(tree))

    assert violations(needless).keys() == {"base/static.py"}  # which serves the compiled modules


def test_no_other_mechanism_imports_lazily() -> None:
    ways = ("PLC0415", "\ndef __getattr__", "import_module", "__import__", "__lazy_modules__")
    found = violations(lambda path: [way for way in ways if way in path.read_text()])
    assert found == {"cli/shared/cobra.py": ["__import__"]}  # a command, by its name in a table
