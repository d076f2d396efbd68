"""`requirements.lock` matches pyproject.toml."""

import re

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from tools.gen_notices import NOTICES, header
from tools.lock import LOCK, declared, locked

from tests.support.cases import for_each


@for_each("group", declared())
def test_lock_satisfies_declared_requirements(group):
    pins = dict(line.split()[0].split("==") for line in locked(group))
    for requirement in map(Requirement, declared()[group]):
        version = pins.get(canonicalize_name(requirement.name))
        assert version is not None, f"{requirement}: run `make lock`"
        assert requirement.specifier.contains(version, prereleases=True), "run `make lock`"


def test_lock_has_hashes_and_no_addresses():
    _, *lines = LOCK.read_text().splitlines()
    pattern = r"[\w.-]+==[\w.!+]+( ; [^/#]+?)?( --hash=sha256:[0-9a-f]{64})+ #( [\w-]+)+"
    assert lines
    assert not [line.split()[0] for line in lines if not re.fullmatch(pattern, line)]


def test_notices_are_those_of_the_locked_versions():
    assert NOTICES.read_text().startswith(header()), "run `python -m tools.gen_notices`"
