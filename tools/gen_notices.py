"""Write `tools/notices.txt`, the archive's `licenses/BUNDLED.txt`: python -m tools.gen_notices

It has the notices of the libraries inside the archive's packages, which those do not ship. Run it
when `make lock` has changed a package of `BUNDLED`. It needs Debian 12, micromamba and rustup.
"""

import html
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tools.lock import LOCK

NOTICES = Path(__file__).with_name("notices.txt")
BUNDLED = {
    "bcrypt": ["cargo:src/_bcrypt"],
    "cffi": ["conda:libffi"],
    "cryptography": ["cargo:.", "conda:openssl"],
    "google-crc32c": ["conda:libcrc32c"],
    "invoke": ["wheel:fluidity-sm", "wheel:lexicon", "wheel:pyyaml"],
    "kvorum": ["wheel:mypy"],  # the runtime of mypyc
    "protobuf": ["sdist:utf8_range/utf8_range.c"],
    "pyrage": ["cargo:."],
    "pyyaml": ["conda:yaml"],
    "uvloop": ["sdist:vendor/libuv/LICENSE", "sdist:vendor/libuv/LICENSE-extra"],
    "zstandard": ["conda:zstd"],
    "python": ["manual:python3.11-doc", "conda:mimalloc"],  # which came with 3.13
}
"""By package: a crate or a file of its sdist, or the library's own package."""
COMPLETE = ("aiohttp", "frozenlist", "multidict", "propcache", "pynacl", "wrapt", "yarl")
"""The other packages with native code. They bundle nothing, or ship its notices."""

_NOTICE = re.compile(r"licen[sc]e|copying|copyright|notice", re.IGNORECASE)
_TARGETS = ("x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu")
Notices = Iterator[tuple[str, str]]
"""Pairs of a library and a text."""


def run(*command: object) -> str:
    return subprocess.check_output([*map(str, command)], text=True)


def pinned(package: str) -> str:
    match = re.search(rf"^{package}==\S+", LOCK.read_text(), re.MULTILINE)
    return match[0] if match else package


def header() -> str:
    pins = "".join(f"    {pinned(package)}\n" for package in BUNDLED)
    return f"Notices of the libraries that are built into these packages:\n\n{pins}"


def texts_in(directory: Path, pattern: str = "*") -> list[str]:
    paths = [path for path in sorted(directory.glob(pattern)) if _NOTICE.match(path.name)]
    return [path.read_text(errors="replace") for path in paths if path.is_file()]


def download(package: str, work: Path, *, is_sdist: bool) -> Path:
    """Return the unpacked distribution."""
    directory = work / f"{package}-{is_sdist}"
    if not directory.exists():
        pip = [sys.executable, "-m", "pip", "download", "--no-deps", f"--dest={directory}"]
        run(*pip, *[f"--no-binary={package}"] * is_sdist, pinned(package))
        (file,) = directory.iterdir()
        if file.suffix == ".whl":
            run(sys.executable, "-m", "zipfile", "--extract", file, directory)
        else:
            run("tar", "-xf", file, "-C", directory, "--strip-components=1")
    return directory


def from_wheel(_: str, name: str, work: Path) -> Notices:
    for text in texts_in(download(name, work, is_sdist=False), "**/*"):
        yield name, text


def from_sdist(package: str, path: str, work: Path) -> Notices:
    text = (download(package, work, is_sdist=True) / path).read_text()
    if path.endswith(".c"):
        comments = re.findall(r"/\*.*?\*/|(?://[^\n]*\n)+", text, re.DOTALL)
        text = next(comment for comment in comments if "Copyright" in comment)
    yield path, text


def from_conda(_: str, name: str, work: Path) -> Notices:
    create = ["micromamba", "create", "--yes", "--override-channels", "--channel=conda-forge"]
    run(*create, "--no-deps", f"--prefix={work / name}", name)
    (record,) = (work / name).glob("conda-meta/*.json")
    package = Path(json.loads(record.read_text())["extracted_package_dir"])
    for text in texts_in(package / "info/licenses"):
        yield name, text


def from_manual(_: str, name: str, work: Path) -> Notices:
    """CPython lists the software that it incorporates only in its manual."""
    run("env", "-C", work, "apt-get", "download", name)
    run("dpkg-deb", "--extract", *work.glob(f"{name}_*.deb"), work / name)
    for text in texts_in(work / name, "**/_sources/license.rst.txt"):
        yield "incorporated software", re.split(r"Incorporated Software\n=+", text)[1]


def from_cargo(package: str, path: str, work: Path) -> Notices:
    manifest = download(package, work, is_sdist=True) / path / "Cargo.toml"
    flags = [f"--manifest-path={manifest}", *(f"--filter-platform={one}" for one in _TARGETS)]
    crates = json.loads(run("cargo", "metadata", "--quiet", "--format-version=1", *flags))
    for crate in (crate for crate in crates["packages"] if crate["source"]):
        authors = ", ".join(crate["authors"]) or "its contributors"
        declared = f"By {authors}, under {crate['license']}. The crate has no license file."
        for text in texts_in(Path(crate["manifest_path"]).parent) or [declared]:
            yield f"{crate['name']} {crate['version']}", text
    rust = Path(run("rustc", "--print=sysroot").strip(), "share/doc/rust/COPYRIGHT-library.html")
    own, *others = re.split(r"<pre>|</pre>", rust.read_text())
    for text in (own.partition('<h2 id="out-of-tree')[0], *others[::2]):
        plain = html.unescape(re.sub(r"<[^>]*>", "", text))
        yield "Rust's standard library", re.sub(r"\n\s*\n", "\n\n", plain)


def main() -> None:
    readers = {"cargo": from_cargo, "conda": from_conda, "sdist": from_sdist, "wheel": from_wheel}
    readers["manual"] = from_manual
    sections: dict[str, tuple[str, set[str]]] = {}
    with tempfile.TemporaryDirectory() as work:
        for package, sources in BUNDLED.items():
            for kind, name in (source.split(":") for source in sources):
                if not (notices := [*readers[kind](package, name, Path(work))]):
                    sys.exit(f"{name}, in {package}, has no notice")
                for library, text in notices:
                    _, libraries = sections.setdefault("".join(text.split()), (text, set()))
                    libraries.add(f"{package}: {library}")
    lines = [header()]
    for text, libraries in sections.values():
        lines += ["=" * 80, *sorted(libraries), "-" * 80, *text.strip("\n").splitlines(), ""]
    NOTICES.write_text("\n".join(line.rstrip() for line in lines))


if __name__ == "__main__":
    main()
