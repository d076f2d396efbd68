"""Write `tools/notices.txt`, the archive's `licenses/BUNDLED.txt`: python -m tools.gen_notices

It has the notices of the libraries inside the archive's packages, which those do not ship. Run it
when `make lock` has changed a package of `BUNDLED`, and for a new Python. It needs Debian,
micromamba and rustup.
"""

import html
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tools.lock import LOCK, ROOT

PYTHON = (ROOT / ".python-version").read_text().strip()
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
    # Its manual lists the software that it incorporates, except for HACL*.
    "python": [f"manual:python{PYTHON}-doc", "file:tools/hacl.txt"],
    # Their packages have only the exception to this license.
    "libgcc": ["file:/usr/share/common-licenses/GPL-3"],
    "libstdcxx": ["file:/usr/share/common-licenses/GPL-3"],
}
"""By package: a crate or a file of its source, the library's own package, or a file here."""
COMPLETE = ("aiohttp", "frozenlist", "multidict", "propcache", "pynacl", "wrapt", "yarl")
"""The other packages with native code. They bundle nothing, or ship its notices."""

_NOTICE = re.compile(r"licen[sc]e|copying|copyright|notice", re.IGNORECASE)
_TARGETS = ("x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu")
Notices = Iterator[tuple[str, str]]
"""Pairs of a library and a text."""


def run(*command: object) -> str:
    return subprocess.check_output([*map(str, command)], text=True)


def pinned(package: str) -> str:
    match = re.search(rf"^{package}==\S+", f"python=={PYTHON}\n{LOCK.read_text()}", re.MULTILINE)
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
    """conda-forge has no package of CPython's manual. Debian's unstable suite has the newest."""
    (work / "lists/partial").mkdir(parents=True)
    mirror = run("apt-get", "indextargets", "--format=$(REPO_URI)", "Label: Debian").split()[0]
    keys = "signed-by=/usr/share/keyrings/debian-archive-keyring.gpg"
    (work / "sources.list").write_text(f"deb [{keys}] {mirror} unstable main\n")
    apt = ["env", "-C", work, "apt-get", "-oDir::Etc::SourceParts=-", f"-oDir::Cache={work}"]
    apt += [f"-oDir::Etc::SourceList={work}/sources.list", f"-oDir::State::Lists={work}/lists"]
    run(*apt, "update")
    run(*apt, "download", name)
    run("dpkg-deb", "--extract", *work.glob(f"{name}_*.deb"), work / name)
    page = (work / name / f"usr/share/doc/python{PYTHON}/html/license.html").read_text()
    section = page.partition('<span id="otherlicenses">')[2].partition('<div class="clearer">')[0]
    yield "incorporated software", plain_text(section).replace("¶", "")


def from_file(_: str, path: str, _work: Path) -> Notices:
    yield Path(path).stem, (ROOT / path).read_text()


def plain_text(markup: str) -> str:
    return re.sub(r"\n\s*\n", "\n\n", html.unescape(re.sub(r"<[^>]*>", "", markup)))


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
        yield "Rust's standard library", plain_text(text)


def main() -> None:
    readers = {"cargo": from_cargo, "conda": from_conda, "sdist": from_sdist, "wheel": from_wheel}
    readers |= {"file": from_file, "manual": from_manual}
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
