"""Run all shell commands, even after one has failed: `python tools/run_steps.py COMMAND...`

It ends with the time of each, and the lines in which pytest and make have named a failure.
"""

import re
import select
import subprocess
import sys
import time

PIPE_BYTES_MAX = 1 << 20
COLOR = re.compile(rb"\x1b\[[\d;]*m")
NOTABLE = re.compile(rb"^(?:FAILED |ERROR |make\S*: \*\*\* |line coverage after ).*", re.MULTILINE)


def run(command: str) -> tuple[int, list[str]]:
    """Return the exit status and the notable lines of a command, whose output is passed on."""
    print(f"\n=== {command}", flush=True)
    output = bytearray()
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command, shell=True, bufsize=0, **pipes) as step:
        # Not until the pipe's end: a process that a failed test has left behind may hold it open.
        while True:
            has_ended = step.poll() is not None
            is_readable = select.select([step.stdout], [], [], 0 if has_ended else 1)[0]
            chunk = step.stdout.read(PIPE_BYTES_MAX) if is_readable else None
            if chunk:
                output += chunk
                sys.stdout.buffer.write(chunk)
                sys.stdout.flush()
            if has_ended or chunk == b"":
                break
    lines = dict.fromkeys(NOTABLE.findall(COLOR.sub(b"", output)))
    return step.returncode, [line.decode(errors="replace") for line in lines]


def _minutes_since(start_s: float) -> str:
    return f"{(time.monotonic() - start_s) / 60:5.1f} min"


def main(commands: list[str]) -> int:
    summary, failures, first_s = [], 0, time.monotonic()
    for command in commands:
        start_s = time.monotonic()
        status, lines = run(command)
        failures += status != 0
        summary.append(f"{_minutes_since(start_s)}  {'FAILED' if status else 'passed'}  {command}")
        summary += [f"{'':11}{line}" for line in lines]
    print("\n=== summary", *summary, sep="\n")
    print(f"{_minutes_since(first_s)}  {failures} of {len(commands)} steps failed")
    return bool(failures)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
