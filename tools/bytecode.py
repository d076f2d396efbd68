"""Write the archive's bytecode: python -X no_debug_ranges tools/bytecode.py ROOT PREFIX

`tools/bundle.py` runs it with the archive's Python. The bytecode lacks what would only take a
member's memory: docstrings, annotations, and the columns of tracebacks. Assertions stay, which
`-OO` would drop. The source files are unchanged.
"""

import ast
import marshal
import sys
from importlib.util import MAGIC_NUMBER, cache_from_source, source_hash
from pathlib import Path

STRIPPED = {
    *("OpenSSL", "bcrypt", "cronsim", "cryptography", "google", "google_crc32c", "h11", "kvorum"),
    *("sortedcontainers", "uvloop", "wsproto"),
}
"""A member's packages. None reads a docstring, or an annotation outside a class body."""
LAZY = {
    "cryptography/hazmat/primitives/serialization/__init__.py": "ssh",
    "google/protobuf/descriptor_pool.py": "python_message",
    "google/protobuf/internal/builder.py": "python_message",
}
"""By file, an import that becomes lazy: a member never uses SSH keys, or protobuf in Python."""
UNCHECKED_HASH = (1).to_bytes(4, "little")
"""The bytecode stays valid when a copy changes the times of the files. Source: PEP 552."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


def strip_docstrings(tree: ast.Module) -> None:
    """Leave them empty, so that code which appends to one still works."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Module | ast.ClassDef | Function) and ast.get_docstring(node):
            node.body[0].value.value = ""


def strip_annotations(tree: ast.Module) -> None:
    """Each annotated function or module has a function `__annotate__`. Classes need theirs."""
    for node in ast.walk(tree):
        if isinstance(node, Function):
            node.returns = None
        elif isinstance(node, ast.arg):
            node.annotation = None
    for at, node in enumerate(tree.body):
        if isinstance(node, ast.AnnAssign) and node.value:
            tree.body[at] = ast.copy_location(ast.Assign([node.target], node.value), node)


def make_lazy(tree: ast.Module, module: str) -> None:
    (node,) = (
        one
        for one in tree.body
        if isinstance(one, ast.ImportFrom)
        and module in {(one.module or "").rpartition(".")[2], one.names[0].name}
    )
    node.is_lazy = 1


def skip_zstd_probe(tree: ast.Module) -> None:
    """`shutil` loads libzstd only to see that it is there, which in the archive it is."""
    (probe,) = (one for one in tree.body if "del zstd" in ast.unparse(one))
    del probe.body[:2]


def bytecode(source: bytes, name: Path) -> bytes:
    """Return the content of the `.pyc` file for the module whose path will be `name`."""
    tree = ast.parse(source, name)
    _, is_installed, inner = name.as_posix().partition("/site-packages/")
    is_stripped = inner.partition("/")[0] in STRIPPED
    if is_stripped or not is_installed:
        strip_docstrings(tree)
    if is_stripped:
        strip_annotations(tree)
    if inner in LAZY:
        make_lazy(tree, LAZY[inner])
    if name.match("lib/python*/shutil.py"):
        skip_zstd_probe(tree)
    code = compile(tree, name, "exec", dont_inherit=True)
    return MAGIC_NUMBER + UNCHECKED_HASH + source_hash(source) + marshal.dumps(code)


def main() -> None:
    root, prefix = map(Path, sys.argv[1:])
    for path in sorted(root.glob("lib/**/*.py")):
        cached = Path(cache_from_source(path))
        cached.parent.mkdir(exist_ok=True)
        cached.write_bytes(bytecode(path.read_bytes(), prefix / path.relative_to(root)))


if __name__ == "__main__":
    main()
