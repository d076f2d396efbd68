"""Many cheap cases as one test: pytest spends 5 ms on a test, and such a case takes far less."""

import inspect
from collections.abc import Callable, Iterable
from functools import wraps
from typing import Any

Test = Callable[..., None]


def for_each(names: str | tuple[str, ...], values: Iterable[Any]) -> Callable[[Test], Test]:
    """Like `parametrize`, but the cases share their fixtures, and the first failure ends them."""
    cases = [
        {names: value} if isinstance(names, str) else dict(zip(names, value, strict=True))
        for value in values
    ]

    def decorate(test: Test) -> Test:
        assert not inspect.iscoroutinefunction(test)

        @wraps(test)
        def run_all(**fixtures: Any) -> None:
            for case in cases:
                try:
                    test(**fixtures, **case)
                except BaseException as error:
                    error.add_note(f"in the case {case}")
                    raise

        parameters = inspect.signature(test).parameters.values()
        others = [parameter for parameter in parameters if parameter.name not in cases[0]]
        run_all.__signature__ = inspect.Signature(others)
        return run_all

    return decorate
