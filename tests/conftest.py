"""Settings of every test run."""

import math
import os
import resource
import signal

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers

from kvorum.runtime import clock
from tests.support import forking
from tests.support.ops_cli import forget_journals
from tests.support.seeds import SEED

pytest_plugins = [
    "tests.support.costs",
    "tests.support.deadline",
    "tests.support.leaks",
    "tests.support.tiers",
]

LONGEST = (
    "tests/chart/",
    "tests/compat/test_stored_data.py",
    "tests/interop/test_servers_equal.py",
    "tests/kubernetes/",
    "tests/robustness/",
)
"""Where the files are that take a minute or more."""

# A background job ignores SIGINT, and `nohup` ignores SIGHUP. The programs under test would inherit
# that, and tests that press Ctrl-C would hang.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)

# A member in this process raises the limit and sets the variable. After either change, no later
# command could be forked.
resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
os.environ.pop("PYTHONWARNINGS", None)

# The developer's own cluster is no business of the programs under test.
for name in [name for name in os.environ if name.startswith("ETCDCTL_")]:
    del os.environ[name]

forking.install()

# How reads in this process are divided into steps must not depend on the machine's load.
clock.READ_STEP_S = math.inf

# Examples depend on the seed alone: not on timing, on earlier runs, or on the constants of the
# modules that a worker happens to have imported, which Hypothesis has no setting for.
hypothesis.settings.register_profile(
    "kvorum",
    deadline=None,
    database=None,
    derandomize=False,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.load_profile("kvorum")
# For `make test`. It does not affect a test that sets its own number, as those of models do.
hypothesis.settings.register_profile("quick", max_examples=25)
assert hasattr(providers, "_get_local_constants")
providers._get_local_constants = lambda: providers._local_constants


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    config.option.randomly_seed = config.option.hypothesis_seed = SEED


def pytest_runtest_setup() -> None:
    forget_journals()
    os.environ.pop("PYTHONWARNINGS", None)


def pytest_report_header() -> str:
    return f"KVORUM_TEST_SEED={SEED} PYTHONHASHSEED={os.environ.get('PYTHONHASHSEED', 'random')}"


@pytest.hookimpl(tryfirst=True)
def pytest_collection_finish(session: pytest.Session) -> None:
    """Run the short files last, so that no worker idles at the end. Each group stays shuffled."""
    session.items.sort(key=lambda item: not item.nodeid.startswith(LONGEST))
    session.items.sort(key=lambda item: item.nodeid.startswith("tests/unit/"))
