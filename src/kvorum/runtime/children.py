"""How to run one of Kvorum's modules in a child process."""

import os
import sys


def python_command(*words: str) -> tuple[str, ...]:
    """Return the command of a Python that decodes paths and arguments as this one does."""
    return sys.executable, "-X", f"utf8={sys.flags.utf8_mode}", *words


def module_command(module: str) -> tuple[str, ...]:
    """Return the command that runs a module. It never imports from the working directory."""
    return python_command("-P", "-m", module)


def module_environment() -> dict[str, str]:
    """Return the variables with which a child finds the same packages as this process."""
    paths = map(os.path.abspath, filter(None, sys.path))
    return {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}
