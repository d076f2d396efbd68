"""Line coverage of `src/` over all processes: `python tools/line_coverage.py DIRECTORY COMMAND...`

Runs all shell commands in turn, prints the coverage so far after each, and writes an HTML report.
It measures the processes of its own environment.

coverage.py writes the report, but does not measure: it saves its data at exit, and the tests end
most members with SIGKILL. Here every process sets a byte per line in one shared memory map.
"""

import mmap
import os
import sys
import time

LINES_MAX = 4096


def record(directory: str) -> None:
    """Called at the start of every process, by a `.pth` file."""
    try:
        with open(f"{directory}/files") as file:
            offsets = {path: n * LINES_MAX for n, path in enumerate(file.read().splitlines())}
        with open(f"{directory}/hits", "r+b") as file:
            hits = mmap.mmap(file.fileno(), 0, trackfd=False)
    except OSError:
        return  # another user, or a sandbox
    monitoring = sys.monitoring
    tool, events, disable = monitoring.COVERAGE_ID, monitoring.events, monitoring.DISABLE
    if monitoring.get_tool(tool):
        return  # a virtual environment reads its `.pth` files twice

    def on_start(code, _offset: int) -> object:
        if code.co_filename in offsets:
            monitoring.set_local_events(tool, code, events.LINE)
        return disable

    def on_line(code, line: int) -> object:
        hits[offsets[code.co_filename] + line] = 1
        return disable

    monitoring.use_tool_id(tool, "line_coverage")
    monitoring.register_callback(tool, events.PY_START, on_start)
    monitoring.register_callback(tool, events.LINE, on_line)
    monitoring.set_events(tool, events.PY_START)


def report(directory: str, *, html: bool) -> str:
    # Imported here and in `main`, to keep them out of the measured processes.
    from pathlib import Path  # noqa: I001, PLC0415
    import coverage  # noqa: PLC0415

    hits = Path(directory, "hits").read_bytes()
    files = Path(directory, "files").read_text().splitlines()
    lines = {
        path: [line for line in range(LINES_MAX) if hits[n * LINES_MAX + line]]
        for n, path in enumerate(files)
    }
    results = coverage.Coverage(data_file=None, config_file=False)
    results.get_data().add_lines(lines)
    if html:
        results.html_report(directory=directory)
    analyses = [results.analysis2(path) for path in files]
    statements, missed = (sum(len(analysis[n]) for analysis in analyses) for n in (1, 3))
    return f"{100 - 100 * missed / statements:.2f}%: {missed} of {statements} statements missed"


def main(directory: str, *commands: str) -> None:
    import subprocess  # noqa: PLC0415
    import sysconfig  # noqa: PLC0415
    from pathlib import Path  # noqa: PLC0415

    tools = Path(__file__).resolve().parent
    files = [p for p in sorted(tools.parent.glob("src/**/*.py")) if not p.stem.endswith("_pb2")]
    directory = os.path.abspath(directory)
    os.makedirs(directory, exist_ok=True)
    Path(directory, "files").write_text("\n".join(map(str, files)))
    Path(directory, "hits").write_bytes(bytes(len(files) * LINES_MAX))
    module = Path(sysconfig.get_path("purelib"), "line_coverage.py")
    hook = module.with_suffix(".pth")
    summary, has_failed = [], False
    try:
        module.write_text(Path(__file__).read_text())
        hook.write_text(f"import line_coverage; line_coverage.record({directory!r})\n")
        for command in commands:
            start_s = time.monotonic()
            has_failed |= subprocess.call(command, shell=True) != 0
            minutes = (time.monotonic() - start_s) / 60
            covered = report(directory, html=command == commands[-1])
            summary.append(f"line coverage after `{command}` ({minutes:.1f} min): {covered}")
            print(*summary, sep="\n", flush=True)
    finally:
        hook.unlink(missing_ok=True)
        module.unlink(missing_ok=True)
    sys.exit(has_failed)


if __name__ == "__main__":
    main(*sys.argv[1:])
