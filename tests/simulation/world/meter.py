"""Counts the steps of the product's code, so that work can cost virtual CPU time.

A step is a function call or an iteration of a loop. Real CPU time would differ from run to run,
and a profiler would halve the speed. So each module is compiled again with a counter at those
places, and its functions get the new code for the length of a simulation. Work inside a C function,
such as a sort or a copy, is not counted.
"""

import ast
import builtins
import gc
import importlib
import itertools
import pkgutil
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from types import CodeType, FunctionType, ModuleType

from kvorum.server.scheduling import time_budget
lazy from tests.simulation.world.seams import Patches

PACKAGES = ("auth", "cluster", "lease", "mvcc", "peer", "raft", "server", "storage", "wal")
_Cached = type(cache(int))
_NAME = "__step__"
_BLOCKS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.For, ast.AsyncFor, ast.While)

step = itertools.count(1).__next__
"""Count a step, and return the total."""
setattr(builtins, _NAME, step)


def install(patches: Patches) -> None:
    for function, code in counting_code():
        patches.set(function, "__code__", code)


def forget_earlier_runs(patches: Patches) -> None:
    """Empty the product's global caches: a hit takes fewer steps and random draws than a miss."""
    patches.set(time_budget, "_active", {})
    for module in modules():
        for value in vars(module).values():
            if isinstance(value, _Cached):
                value.cache_clear()
            elif isinstance(value, dict) and hasattr(value, "__missing__"):
                value.clear()


@cache
def modules() -> list[ModuleType]:
    names = []
    for package in (importlib.import_module(f"kvorum.{name}") for name in PACKAGES):
        found = pkgutil.walk_packages(package.__path__, f"{package.__name__}.")
        names += [package.__name__, *(module.name for module in found)]
    return [importlib.import_module(name) for name in names]


@cache
def counting_code() -> list[tuple[FunctionType, CodeType]]:
    """Return each function of the product, and its code with counters."""
    codes = {_place(code): code for module in modules() for code in _nested(_compile(module))}
    gc.unfreeze()  # frozen objects are not listed
    functions = [one for one in gc.get_objects() if type(one) is FunctionType]
    gc.freeze()
    places = ((one, _place(one.__code__)) for one in functions if "<" not in one.__qualname__)
    return [(one, codes[place]) for one, place in places if place in codes]


def _place(code: CodeType) -> tuple[str, str, int]:
    return code.co_filename, code.co_qualname, code.co_firstlineno


def _nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested(constant)


def _compile(module: ModuleType) -> CodeType:
    tree = ast.parse(Path(module.__file__).read_bytes())
    for node in list(ast.walk(tree)):
        if isinstance(node, _BLOCKS):
            first = node.body[0]
            node.body.insert(0, ast.copy_location(ast.Expr(_call(first)), first))
        elif isinstance(node, ast.comprehension):
            node.ifs.insert(0, _call(node.iter))
    return compile(tree, module.__file__, "exec", dont_inherit=True)


def _call(place: ast.AST) -> ast.Call:
    name = ast.copy_location(ast.Name(_NAME, ast.Load()), place)
    return ast.copy_location(ast.Call(name, [], []), place)
