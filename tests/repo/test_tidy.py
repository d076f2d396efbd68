"""Rules for the source that ruff, mypy and import-linter cannot express."""

import ast
import re
import tomllib
from collections.abc import Callable, Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from tests.support import source

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src" / "kvorum"
FILE_LINES_MAX = 600
FUNCTION_LINES_MAX = 70


NETWORK_CALLS = {
    *(
        "getaddrinfo",
        "getnameinfo",
        "getfqdn",
        "gethostbyaddr",
        "gethostbyname",
        "gethostbyname_ex",
    ),
    *("create_connection", "open_connection", "sock_connect"),
    *("HTTPConnection", "HTTPSConnection", "build_opener", "urlopen"),
}
DIRECTORY_NAMES = {"data_path", "member_path", "snap_path", "wal_path"}

tree_of = cache(source.tree_of)


def teardown_module() -> None:
    tree_of.cache_clear()  # a million objects would slow down every later full collection


def generated(path: Path) -> bool:
    return path.name.endswith("_pb2.py")


FILES = sorted(path for path in SOURCE.rglob("*.py") if not generated(path))


def name_of(path: Path) -> str:
    return path.relative_to(SOURCE).as_posix()


def violations[T](rule: Callable[[Path], T]) -> dict[str, T]:
    """Return the violations of a rule, by file."""
    assert FILES
    return {name_of(path): found for path in FILES if (found := rule(path))}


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
        elif not isinstance(node, ast.expr):
            yield from functions(node, prefix)


def code_lines(text: str, tree: ast.AST) -> int:
    """Count without blank lines, comments and docstrings: an explanation never forces a split."""
    lines = dict(enumerate(map(str.strip, text.split("\n")), 1))
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(getattr(node.value, "value", None), str):
            lines |= dict.fromkeys(range(node.lineno, node.end_lineno + 1), "")
    return sum(line[:1] not in {"", "#"} for line in lines.values())


def test_only_code_counts_as_lines() -> None:
    text = '"""A\nmodule."""\n\n# why\nA = """\ntext"""  # how\n"""What."""\n'
    assert code_lines(text, ast.parse(text)) == 2


def test_file_length_is_limited() -> None:
    def too_many(path: Path) -> int:
        text = path.read_text(encoding="utf-8")
        count = code_lines(text, tree_of(path)) if text.count("\n") > FILE_LINES_MAX else 0
        return count if count > FILE_LINES_MAX else 0

    assert not violations(too_many), "too many lines: split the module"


def test_function_length_is_limited() -> None:
    def long(path: Path) -> dict[str, int]:
        return {
            name: count
            for name, node in functions(tree_of(path))
            if (count := (node.end_lineno or 0) - node.lineno + 1) > FUNCTION_LINES_MAX
        }

    assert not violations(long), "ifs belong in the parent function, loops in helpers"


def test_compiled_functions_bind_each_exception_type_to_its_own_name() -> None:
    """mypyc takes the type of the first one: an error of another type would raise a TypeError."""
    reused = [
        f"{name_of(path)}:{name}: {error}"
        for path in compiled()
        if "except" in path.read_text()
        for name, function in functions(tree_of(path))
        for error, kinds in caught(function).items()
        if len(kinds) > 1
    ]
    assert not reused


def test_compiled_modules_define_no_coroutine() -> None:
    """mypyc cancels one by a deprecated call: an error under `-W error`."""
    coroutines = [
        f"{name_of(path)}:{node.name}"
        for path in compiled()
        if "async def" in path.read_text()
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.AsyncFunctionDef)
    ]
    assert not coroutines


@pytest.mark.slow
def test_interpreted_classes_do_not_subclass_compiled_ones() -> None:
    modules = {"kvorum." + name_of(path)[:-3].replace("/", ".") for path in compiled()}

    def subclasses(path: Path) -> list[str]:
        tree = tree_of(path)
        parts = (name.rpartition(".") for name in imported(tree))
        theirs = {name for module, _, name in parts if module in modules}
        if not theirs:
            return []
        return [
            node.name
            for node in ast.walk(tree)
            if isinstance(node, ast.ClassDef)
            and theirs & {base.id for base in node.bases if isinstance(base, ast.Name)}
        ]

    assert not {SOURCE / path for path in violations(subclasses)} - compiled()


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


def test_only_the_resolver_and_the_dialer_resolve_and_dial() -> None:
    """The event loop and `socket` try addresses in turn, and look names up in a shared pool."""

    def own_calls(path: Path) -> set[str]:
        text = path.read_text()
        if not any(name in text for name in NETWORK_CALLS):
            return set()
        return {
            name
            for node in ast.walk(tree_of(path))
            if isinstance(node, ast.Call)
            and not any(keyword.arg == "sock" for keyword in node.keywords)
            for part in (node.func, *node.args[:1])  # the latter for `partial` and `to_thread`
            if (name := getattr(part, "attr", None) or getattr(part, "id", "")) in NETWORK_CALLS
        }

    assert violations(own_calls) == {
        "network/resolving.py": {"getaddrinfo"},
        "network/dialing.py": {"sock_connect"},
        "cli/etcdctl/unary.py": {"getaddrinfo"},  # on a thread of its own, without asyncio
        "rpc/listener.py": {"getaddrinfo"},  # of an IP address
        "testing/network.py": {"open_connection"},  # to loopback
        "embed/discovery_v2.py": {"build_opener"},  # with handlers that use the dialer
    }


def test_only_probes_take_an_unreachable_path_for_a_missing_one() -> None:
    """These methods of `Path` return False for any error. Use `kvorum.files.presence`."""
    methods = {"exists", "is_dir", "is_file"}

    def probes(path: Path) -> set[str]:
        text = path.read_text()
        uses = r"\.{0}\(\)|(\(Path|thread\(\w+)\.{0}\b"  # called, or passed as a function
        return {method for method in methods if re.search(uses.format(method), text)}

    assert violations(probes).keys() == {
        # other users' processes, and optional files
        "cli/kvorum/commands/pki/flags.py",
        "cli/kvorum/node.py",
        "logs/rotation.py",
        "ops/members/inherit.py",
        "ops/node/static_pod.py",
        "ops/upgrade/process_lookup.py",
        "ops/upgrade/replace_binary.py",
        "ops/upgrade/restart_safety.py",
        "ops/upgrade/settings.py",
        "tls/blocks.py",
        # an unreachable directory is reported as one that is not writable
        "ops/recovery/restore.py",
        # the error is reported when the file is opened
        "cli/etcd/grpc_proxy.py",
        "cli/etcdctl/commands/snapshot_file.py",
        "embed/resources.py",
    }


def test_only_bootstrap_reads_the_names_of_a_members_directories() -> None:
    """Once a directory is replaced, its name leads to another's files. Use `MemberDirectories`."""

    def names(path: Path) -> set[str]:
        text = path.read_text()
        if not any(name in text for name in DIRECTORY_NAMES):
            return set()
        nodes = ast.walk(tree_of(path))
        return {node.attr for node in nodes if isinstance(node, ast.Attribute)} & DIRECTORY_NAMES

    found = violations(names)
    del found["server/bootstrap.py"], found["server/options.py"]  # which defines them
    assert found == {
        # before the member opens its files
        "cli/etcd/main.py": {"snap_path"},
        "embed/bootstrap.py": {"wal_path"},
        "embed/forced_start.py": {"member_path", "wal_path"},
        "embed/member.py": {"data_path", "snap_path"},
        "embed/repair.py": {"data_path", "snap_path", "wal_path"},  # and between two servers
        "embed/tls.py": {"data_path"},  # TLS files go by name
        # for messages
        "cli/etcd/prepare.py": {"data_path"},
        "embed/offline_member.py": {"wal_path"},
        "embed/startup_log.py": {"data_path", "member_path", "wal_path"},
    }


def test_no_pinned_path_is_turned_into_its_name() -> None:
    """`Path(pinned)` is the mere name, which mypy cannot tell from the pinned path."""

    def conversions(path: Path) -> list[str]:
        is_in_member = name_of(path).startswith(("server/", "storage/", "wal/"))
        if not (is_in_member and "Path(" in path.read_text()):
            return []
        return sorted(
            ast.unparse(node)
            for node in ast.walk(tree_of(path))
            if isinstance(node, ast.Call) and ast.unparse(node.func) in {"Path", "pathlib.Path"}
        )

    assert violations(conversions) == {
        "server/options.py": ["Path(self.data_dir or f'{self.name}.etcd')", "Path(self.wal_dir)"],
        "server/api/raft.py": ["Path(path)"],  # only for its last part
        "server/workers/worker.py": ["Path(name)"],  # only for messages
    }


def imported(tree: ast.AST) -> Iterator[str]:
    """Modules that are loaded with this one."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.If) and getattr(node.test, "id", "") == "TYPE_CHECKING":
            continue
        if isinstance(node, ast.ImportFrom) and node.module and not node.is_lazy:
            yield from (f"{node.module}.{one.name}" for one in node.names)
        if not isinstance(node, ast.expr):
            yield from imported(node)


@pytest.mark.slow
def test_sibling_packages_have_no_import_cycle() -> None:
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
    TopologicalSorter(needs).prepare()  # raises a CycleError that names the packages


def test_unit_tests_mirror_the_source() -> None:
    """`test_NAME.py` or `test_NAME_ASPECT.py`, where NAME is a module or the package itself."""
    unit = ROOT / "tests" / "unit"

    def has_subject(path: Path) -> bool:
        package = SOURCE / path.parent.relative_to(unit)
        names = {package.name, *(module.stem.strip("_") for module in package.glob("*"))}
        return package.is_dir() and any(f"{path.stem}_".startswith(f"test_{n}_") for n in names)

    assert not [str(p.relative_to(unit)) for p in unit.rglob("test_*.py") if not has_subject(p)]


def test_suites_share_code_only_through_support() -> None:
    tests = ROOT / "tests"
    assert {path.name for path in tests.glob("*.py")} == {"__init__.py", "conftest.py"}
    imports = re.compile(r"(?m)^ *(?:from|import) tests(?:\.| import )(\w+)")
    assert not [
        f"{path.relative_to(tests)} imports from tests/{suite}"
        for path in tests.rglob("*.py")
        for suite in imports.findall(path.read_text())
        if suite not in {"support", path.relative_to(tests).parts[0]}
    ]
