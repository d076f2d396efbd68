"""Build `kvorum-VERSION-linux-ARCH.tar.gz`: `make bundle`.

    python tools/bundle.py WHEEL DIRECTORY [EXTRA...]

Run it with the Python of the Makefile's toolchain, whose version the archive gets. The archive has
conda-forge's CPython, the locked dependencies as manylinux wheels, and WHEEL.
"""

import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from importlib.metadata import distributions
from pathlib import Path

import lock

GLIBC_MINOR = 28
PREFIX = "/opt/kvorum"
"""OpenSSL reads its configuration below the compiled-in prefix, so only root may write there."""
EXTRAS = ("backup-s3", "backup-sftp", "console")
COMMANDS = ("etcd", "etcdctl", "etcdutl", "kvorum")
MACHINE = platform.machine()
ARCH = {"x86_64": "amd64", "aarch64": "arm64"}.get(MACHINE, MACHINE)
PYTHON = "python{}.{}".format(*sys.version_info)
TOOLS = Path(sys.executable).parent
GLIBC = re.compile(r"(lib(c|m|dl|rt|util|pthread|resolv)|ld-linux.*)\.so\.\d")

UNUSED = (
    *("test", "idlelib", "tkinter", "turtle*", "ensurepip", "pydoc_data", "venv", "curses"),
    *("config-3*", "site-packages", "__pycache__", "_test*", "_ctypes_test*", "xx*", "_xx*"),
    *("_tkinter*", "_curses*", "readline*", "sampling", "_remote_debugging*"),
    *("sqlite3", "_sqlite3*", "bz2.py", "_bz2*", "lzma.py", "_lzma*"),
)
"""In the standard library. Without `readline`, nothing in the archive is under the plain GPL."""
AWS_SERVICES = {"s3", "sts", "sso", "sso-oidc", "signin"}
"""S3, and what botocore gets credentials from. The other API models take 20 MB."""

# Both a shell script and Python. The real path keeps a running member on its own version when
# a link is switched to another. `-I` ignores `PYTHON*` variables and the user's site packages.
LAUNCHER = """\
#!/bin/sh
''':'
_kvorum=$(command -p readlink -f -- "$0") || exit
exec "${{_kvorum%/*/*}}/libexec/{python}" -I "$0" "$@"
'''
from kvorum.cli.{command} import main

raise SystemExit(main())
"""

# Worker processes are started as `sys.executable`, and must be isolated too. They share the
# member's stderr, whose format a warning would break.
ISOLATED_PYTHON = """\
#!/bin/sh
exec "${{0%/*}}/{python}" -I -W ignore "$@"
"""
SITECUSTOMIZE = """\
import sys

sys.executable = f"{sys.prefix}/libexec/python3"
"""

Component = tuple[str, str, str, str]
"""Name, version, origin, license."""


def run(*command: object) -> str:
    return subprocess.check_output(list(map(str, command)), text=True)


def binutil(name: str, *arguments: object) -> str:
    return run(TOOLS / f"{MACHINE}-conda-linux-gnu-{name}", *arguments)


def elf_files(root: Path) -> Iterator[Path]:
    for path in sorted(root.rglob("*")):
        if path.is_file() and not path.is_symlink():
            with path.open("rb") as file:
                if file.read(4) == b"\x7fELF":
                    yield path


def add_python(root: Path, conda: Path) -> None:
    # Not in `bin`, which users put on their PATH.
    for name, directory in ((f"bin/{PYTHON}", "libexec"), ("ssl/cert.pem", "ssl")):
        (root / directory).mkdir(parents=True)
        shutil.copy(conda / name, root / directory)
    stdlib = Path("lib", PYTHON)
    shutil.copytree(conda / stdlib, root / stdlib, ignore=shutil.ignore_patterns(*UNUSED))


def add_packages(site: Path, wheel: Path, extras: list[str]) -> None:
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--no-compile"]
    pip += ["--root-user-action=ignore", "--only-binary=:all:", f"--target={site}"]
    run(*pip, wheel)
    shutil.rmtree(site / "bin")
    # Left to itself, pip takes the wheels for this machine's glibc.
    tags = ["manylinux2014", *(f"manylinux_2_{minor}" for minor in range(GLIBC_MINOR, 4, -1))]
    with lock.requirements_file("runtime", *extras) as file:
        run(*pip, *(f"--platform={tag}_{MACHINE}" for tag in tags), "--require-hashes", "-r", file)
    shutil.rmtree(site / "bin", ignore_errors=True)
    for model in (site / "botocore/data").iterdir():
        if model.is_dir() and model.name not in AWS_SERVICES:
            shutil.rmtree(model)
    for record in (*site.glob("*-info/RECORD"), *site.glob("*-info/direct_url.json")):
        record.unlink()


def add_libraries(root: Path, conda: Path) -> None:
    """Copy each shared library that is needed, unless it is glibc's or a wheel brings it."""
    pending = list(elf_files(root))
    present = {path.name for path in pending}
    for path in pending:
        for name in re.findall(r"\(NEEDED\).*\[(.*)\]", binutil("readelf", "--dynamic", path)):
            if name not in present and not GLIBC.fullmatch(name):
                present.add(name)
                pending.append(Path(shutil.copy(conda / "lib" / name, root / "lib")))


def shrink(root: Path) -> None:
    for path in elf_files(root):
        if path.parent.suffix != ".libs":  # `strip` can corrupt what auditwheel has patched
            binutil("strip", "--strip-unneeded", path)
        # A path of the build machine would be searched for libraries on every node.
        if re.search(r"(^|:)/", run(TOOLS / "patchelf", "--print-rpath", path)):
            run(TOOLS / "patchelf", "--remove-rpath", path)


def conda_components(root: Path, conda: Path) -> Iterator[Component]:
    for record in (conda / "conda-meta").glob("*.json"):
        package = json.loads(record.read_text())
        if any((root / name).is_file() for name in package["files"]):
            info = Path(package["extracted_package_dir"])
            texts = [*info.glob("info/licenses/**/*"), *info.glob("share/licenses/**/*")]
            add_licenses(root, package["name"], texts)
            yield package["name"], package["version"], "conda-forge", package["license"]


def wheel_components(root: Path, site: Path) -> Iterator[Component]:
    for directory in site.glob("*.dist-info"):
        (package,) = distributions(name=directory.name.partition("-")[0], path=[str(site)])
        fields = package.metadata
        named = re.compile(r"licen[sc]e|copying|notice|authors", re.I)
        texts = [one for one in directory.rglob("*") if named.search(str(one.relative_to(site)))]
        add_licenses(root, package.name, texts)
        classes = [one for one in fields.get_all("Classifier", []) if one.startswith("License")]
        license = fields.get("License-Expression") or " OR ".join(
            one.rpartition(" :: ")[2] for one in classes
        )
        license = license or fields.get("License", "").partition("\n")[0]
        yield package.name, package.version, "wheel", license or f"see licenses/{package.name}"


def add_licenses(root: Path, name: str, texts: list[Path]) -> None:
    """Keep the directories below the common one: a vendored library has a `LICENSE` too."""
    files = [*filter(Path.is_file, texts)]
    for text in files:
        common = os.path.commonpath([file.parent for file in files])
        target = root / "licenses" / name / text.relative_to(common)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(text, target)


def add_commands(root: Path, site: Path) -> None:
    (site / "sitecustomize.py").write_text(SITECUSTOMIZE)
    (root / "bin").mkdir()
    scripts = {root / "bin" / command: LAUNCHER for command in COMMANDS}
    for path, text in (scripts | {root / "libexec/python3": ISOLATED_PYTHON}).items():
        path.write_text(text.format(python=PYTHON, command=path.name))
        path.chmod(0o755)
    for command in COMMANDS:
        (root / command).symlink_to(f"bin/{command}")  # where stock's archive has them


def pack(root: Path, archive: Path) -> None:
    def normalized(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.mode, entry.mtime = 0o755 if entry.mode & 0o100 else 0o644, int(entry.mtime)
        entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "root", "root"
        return entry

    partial = archive.with_name(f".{archive.name}")
    with tarfile.open(partial, "w:gz", compresslevel=6) as tar:
        tar.add(root, root.name, filter=normalized)
    partial.replace(archive)


def build(wheel: Path, directory: Path, extras: list[str], work: Path) -> Path:
    root = work / f"kvorum-{wheel.name.split('-')[1]}-linux-{ARCH}"
    conda, site = work / "conda", root / "lib" / PYTHON / "site-packages"
    create = ["micromamba", "create", "--yes", "--override-channels", "--channel=conda-forge"]
    python = "python={}.{}".format(*sys.version_info)
    glibc = f"CONDA_OVERRIDE_GLIBC=2.{GLIBC_MINOR}"
    run(
        "env", glibc, *create, f"--prefix={conda}", "--relocate-prefix", PREFIX, python, "libstdcxx"
    )
    add_python(root, conda)
    add_packages(site, wheel, extras)
    add_libraries(root, conda)
    shrink(root)
    components = sorted([*conda_components(root, conda), *wheel_components(root, site)])
    rows = [("NAME", "VERSION", "ORIGIN", "LICENSE"), *components]
    table = "".join("{:28} {:14} {:12} {}\n".format(*row) for row in rows)
    (root / "COMPONENTS.txt").write_text(table)
    shutil.copy(lock.ROOT / "LICENSE", root)
    shutil.copy(lock.ROOT / "tools/notices.txt", root / "licenses/BUNDLED.txt")
    add_commands(root, site)
    flags = ["-I", "-B", "-X", "no_debug_ranges"]
    run(root / "libexec" / PYTHON, *flags, lock.ROOT / "tools/bytecode.py", root, PREFIX)
    if "compiled" not in run(root / "etcd", "--version"):
        sys.exit(f"{wheel} is not the compiled wheel for {PYTHON}")
    directory.mkdir(exist_ok=True)
    archive = directory / f"{root.name}.tar.gz"
    pack(root, archive)
    return archive


def main() -> None:
    wheel, directory, *extras = sys.argv[1:]
    with tempfile.TemporaryDirectory() as work:
        archive = build(Path(wheel), Path(directory), [*EXTRAS, *extras], Path(work))
    print(f"{archive}: {archive.stat().st_size / 1e6:.1f} MB")


if __name__ == "__main__":
    main()
