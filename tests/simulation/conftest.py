"""The `sim` fixture for scenarios. A failed scenario's report shows its timeline."""

import pytest

from tests.simulation.cluster import Simulation
from tests.simulation.world import timeline
from tests.support.seeds import SEED


@pytest.fixture
def sim(request):
    """A settled cluster of three; parametrize it indirectly with other `Settings`."""
    with Simulation(SEED, getattr(request, "param", None)) as simulation:
        simulation.settle()
        yield simulation


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed and isinstance(simulation := item.funcargs.get("sim"), Simulation):
        lines = list(timeline.lines(simulation.kernel))
        report.sections.append(("timeline", timeline.summary(lines)))
    return report
