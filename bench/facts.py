"""What a reader must know to judge a result: machine, versions, load. No host names, no paths."""

import datetime
import os
import platform
import shlex
import ssl
import subprocess
import sysconfig
import time
from pathlib import Path

from bench.loadgen import LoadError


def cpu_model() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.processor() or "unknown"


def memory_gib() -> int:
    return round(os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / (1 << 30))


def busy_cores() -> float:
    """Return how many cores are in use now. The load average would lag behind a build."""

    def ticks() -> int:
        user, nice, system = Path("/proc/stat").read_text().split()[1:4]
        return int(user) + int(nice) + int(system)

    before = ticks()
    time.sleep(1)
    return (ticks() - before) / os.sysconf("SC_CLK_TCK")


def go_version() -> str:
    answer = subprocess.run(["go", "version"], capture_output=True, text=True, check=False)
    return answer.stdout.split()[2] if answer.returncode == 0 else "none"


def release_of(command: str) -> str:
    """Return what an `etcd` program says that it is, such as "Kvorum 0.6.0, compiled"."""
    words = [*shlex.split(command), "--version"]
    output = subprocess.run(words, capture_output=True, text=True, check=False).stdout
    fields = dict(line.split(": ", 1) for line in output.splitlines() if ": " in line)
    if not {"etcd Version", "Git SHA", "Go Version"} <= fields.keys():
        raise LoadError(f"{command} is not etcd: --version prints {output[:80]!r}")
    if not fields["Git SHA"].startswith("kvorum-"):
        return f"Stock {fields['etcd Version']}"
    build = "compiled" if "compiled" in fields["Go Version"] else "pure Python"
    return f"Kvorum {fields['Git SHA'].removeprefix('kvorum-')}, {build}"


def is_optimised() -> bool:
    """Whether this Python says that it was built with PGO. Debian's was, but does not say so."""
    return "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")


def machine_facts() -> dict[str, str]:
    return {
        "date": datetime.datetime.now(tz=datetime.UTC).strftime("%Y-%m-%d %H:%M UTC"),
        "cpu": f"{os.cpu_count()} cores of {cpu_model()}",
        "memory": f"{memory_gib()} GiB",
        "kernel": f"{platform.system()} {platform.release()}",
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "python built with PGO": "yes" if is_optimised() else "unknown",
        "openssl": ssl.OPENSSL_VERSION,
        "go": go_version(),
        "busy cores before the run": f"{busy_cores():.2f}",
    }
