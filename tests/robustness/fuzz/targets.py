"""The readers under test, by name."""

from tests.robustness.fuzz.bolt import BoltTarget
from tests.robustness.fuzz.members import MemberTarget
from tests.robustness.fuzz.snap import SnapTarget
from tests.robustness.fuzz.streams import StreamTarget
from tests.robustness.fuzz.trailer import TrailerTarget
from tests.robustness.fuzz.wal import WalTarget
from tests.support.robustness.fuzz.harness import Target
from tests.support.robustness.fuzz.requests import RequestTarget, StrangerTarget

TARGETS: dict[str, type[Target]] = {
    one.name: one for one in (BoltTarget, WalTarget, SnapTarget, TrailerTarget, StreamTarget)
}
ASKED: dict[str, type[Target]] = {
    one.name: one for one in (RequestTarget, StrangerTarget, MemberTarget)
}
"""They are running members."""
