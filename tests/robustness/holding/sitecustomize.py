"""Python imports this at its start where the folder is on its path. SIGUSR1 then holds a member.

That is: its main thread, which has the event loop; other threads go on. HOLD_S says for how long.
"""

import os
import signal
import time
from types import FrameType


def hold(_: int, frame: FrameType | None) -> None:
    time.sleep(float(os.environ["HOLD_S"]))


signal.signal(signal.SIGUSR1, hold)
