"""Repeat a test command beside busy processes: `python tools/stress.py ROUNDS BUSY COMMAND...`

Each round has the next seed. All rounds run, so that the end shows how often the tests fail.
"""

import os
import subprocess
import sys
from contextlib import ExitStack

SPIN = f"import os\nwhile os.getppid() == {os.getpid()}: pass"
"""It ends by itself if this process is killed."""
TESTS_FAILED = 1
"""Any other status of pytest, such as for a wrong path, would be the same in each round."""


def main(rounds: int, busy: int, command: list[str]) -> int:
    if rounds < 1:
        sys.exit("ROUNDS must be at least 1")
    first = int(os.environ.get("KVORUM_TEST_SEED") or 1)
    failed = []
    with ExitStack() as stack:
        for _ in range(busy):
            spinner = subprocess.Popen([sys.executable, "-c", SPIN], stderr=subprocess.DEVNULL)
            stack.callback(stack.enter_context(spinner).kill)
        for seed in map(str, range(first, first + rounds)):
            print(f"=== SEED={seed}", flush=True)
            seeds = {"KVORUM_TEST_SEED": seed, "PYTHONHASHSEED": seed}
            status = subprocess.call(command, env=os.environ | seeds)
            if status > TESTS_FAILED:
                return status
            if status:
                failed.append(f"SEED={seed}")
    print(f"{len(failed)} of {rounds} rounds failed", *failed, sep="\n")
    return bool(failed)


if __name__ == "__main__":
    try:
        sys.exit(main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]))
    except KeyboardInterrupt:
        sys.exit(130)
