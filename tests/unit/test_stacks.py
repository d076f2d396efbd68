"""Sampling another thread's stack, in a process of its own because the fault is a deadlock."""

from __future__ import annotations

import subprocess
import sys

PROGRAM = """
import gc, threading, time
from kvorum.stacks import current_frames

def sample(depth):
    kept = [[] for _ in range(depth)]  # varies which allocation triggers the collection
    assert current_frames()

def run():
    for turn in range(300):
        sample(turn % 5)
        time.sleep(1e-4)  # lets the others run
    done.append(True)

done = []
gc.freeze()
gc.callbacks.append(lambda *_: time.sleep(1e-4))  # releases the GIL, as any finalizer may
gc.set_threshold(1)
threads = [threading.Thread(target=run) for _ in range(4)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
assert len(done) == 4 and gc.isenabled()
"""


def test_garbage_collection_during_a_sample_does_not_deadlock() -> None:
    subprocess.run([sys.executable, "-c", PROGRAM], check=True, timeout=60)
