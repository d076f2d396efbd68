from collections.abc import Iterator

import pytest

from tests.support.cluster import Cluster, start_cluster
from tests.support.params import extended
from tests.support.realistic.load import Load, start_load

FLAGS = (
    "--election-timeout=2500",  # no elections but those that a test causes
    "--snapshot-count=200",
    "--snapshot-catchup-entries=200",
)
PUTS_PER_S = 60
"""Through each member. Together, they leave no pause of an fsync's length."""


@pytest.fixture(params=["kvorum", extended("stock3.6")])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with start_cluster([request.param] * 3, flags=FLAGS, realistic=True) as started:
        yield started
        for member in started.members:  # shown if the test has failed
            print(f"--- {member.name}\n{member.log_text()[-6000:]}")
        assert not [member.name for member in started.members if "Traceback" in member.log_text()]


@pytest.fixture
def load(cluster: Cluster) -> Iterator[Load]:
    """A writer and a watch at each member; `load.writers` has the members' indexes."""
    with start_load(cluster) as started:
        for index in cluster.running():
            started.watch(index)
            started.write(index, per_s=PUTS_PER_S).wait_progress(1)
        yield started
