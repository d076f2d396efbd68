"""Publish a release's images and chart to a registry: `make publish`.

Each emulated version becomes REGISTRY/kvorum/etcd:TAG, an index of the architectures in DIRECTORY.
The chart becomes REGISTRY/charts/kvorum, with that image as its default. DIRECTORY gets the chart,
SHA256SUMS, which lists the release's files, and IMAGES, which lists the digests of the indexes.

The same files give the same digests, so a second run pushes only what is missing. A tag is never
overwritten: nodes that have pulled it would run other code than the rest.

It needs skopeo and helm, logged in to the registry. The variable SOURCE_URL names the repository.
"""

import argparse
import gzip
import hashlib
import io
import json
import os
import re
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
CHART = ROOT / "deploy/chart"
MINORS = ("3.4", "3.5", "3.6", "3.7")
LOCAL_REPOSITORY = "localhost/kvorum/etcd"
INDEX = "application/vnd.oci.image.index.v1+json"
ANNOTATION = "org.opencontainers.image."
# Without a dot or a port, a runtime would take the host for a user of its default registry.
REGISTRY = re.compile(r"([a-z0-9-]+(\.[a-z0-9-]+)+(:\d+)?|[a-z0-9-]+:\d+)(/[a-z0-9][a-z0-9._-]*)*")


class PublishError(Exception):
    """Ends the program, with a message."""


def run(*command: object) -> bytes:
    done = subprocess.run([*map(str, command)], capture_output=True, check=False)
    if done.returncode:
        raise PublishError(f"{command[0]} failed: {done.stderr.decode(errors='replace').strip()}")
    return done.stdout


def sha256(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


class Layout:
    """An OCI image layout, in which the archives of single architectures become indexes."""

    def __init__(self, path: Path) -> None:
        self.path, self._blobs = path, path / "blobs/sha256"
        self._indexes: list[dict[str, Any]] = []
        self._blobs.mkdir(parents=True)
        (path / "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')

    def add_index(self, archives: dict[str, Path]) -> tuple[str, str]:
        """Return the tag and the digest of an index of `archives`, which are by architecture."""
        manifests, names, labels = [], set(), {}
        for architecture, archive in archives.items():
            try:
                manifest = self._unpack(archive)
                names.add(manifest.pop("annotations")[f"{ANNOTATION}ref.name"])
                config = self._read(self._read(manifest)["config"])
            except (tarfile.TarError, LookupError, ValueError, FileNotFoundError) as error:
                raise PublishError(f"{archive} is missing or damaged: {error}") from None
            if config["architecture"] != architecture or len(names) > 1:
                raise PublishError(f"{archive} is not the image that its name says")
            manifests.append(manifest | {"platform": {"os": "linux", "architecture": architecture}})
            labels |= config["config"].get("Labels", {})
        index = {"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests}
        index["annotations"] = {key: labels[key] for key in labels if key.startswith(ANNOTATION)}
        content, tag = json.dumps(index, sort_keys=True).encode(), names.pop().rpartition(":")[2]
        digest = self._write(content)
        entry = {"mediaType": INDEX, "digest": f"sha256:{digest}", "size": len(content)}
        self._indexes.append(entry | {"annotations": {f"{ANNOTATION}ref.name": tag}})
        listing = {"schemaVersion": 2, "manifests": self._indexes}
        (self.path / "index.json").write_text(json.dumps(listing))
        return tag, digest

    def _unpack(self, archive: Path) -> dict[str, Any]:
        with tarfile.open(archive) as tar:
            for entry in tar:
                is_blob = entry.isfile() and entry.name.startswith("blobs/")
                if is_blob and self._write(tar.extractfile(entry).read()) != Path(entry.name).name:
                    raise ValueError(f"{entry.name} has another digest")
            (manifest,) = json.load(tar.extractfile("index.json"))["manifests"]
        return manifest

    def _write(self, content: bytes) -> str:
        (self._blobs / (digest := sha256(content))).write_bytes(content)
        return digest

    def _read(self, descriptor: dict[str, Any]) -> dict[str, Any]:
        return json.loads((self._blobs / descriptor["digest"].removeprefix("sha256:")).read_bytes())


@dataclass(frozen=True)
class Registry:
    """Where a release goes. A plain one has no TLS."""

    name: str
    is_plain: bool

    @property
    def images(self) -> str:
        return f"{self.name}/kvorum/etcd"

    @property
    def chart(self) -> str:
        return f"{self.name}/charts/kvorum"

    def has(self, reference: str, digest: str) -> bool:
        """Return whether a tag exists. Raise unless it, or a chart's file, has this digest."""
        tls = f"--tls-verify={not self.is_plain}"
        try:
            manifest = run("skopeo", "inspect", "--raw", tls, f"docker://{reference}")
        except PublishError as error:
            if re.search(
                r"(manifest|name) unknown|(artifact|repository) \S+ not found", str(error)
            ):
                return False
            raise
        layers = [layer["digest"] for layer in json.loads(manifest).get("layers", ())]
        if sha256(manifest) != digest and layers != [f"sha256:{digest}"]:
            raise PublishError(
                f"{reference} exists with other content, so nothing was pushed. Publish the files"
                " of the first run, or a new version"
            )
        return True

    def push_index(self, layout: Layout, tag: str) -> None:
        flags = ["--all", "--preserve-digests", f"--dest-tls-verify={not self.is_plain}"]
        run("skopeo", "copy", *flags, f"oci:{layout.path}:{tag}", f"docker://{self.images}:{tag}")

    def push_chart(self, file: Path) -> None:
        run("helm", "push", f"--plain-http={self.is_plain}", file, f"oci://{self.name}/charts")


def package_chart(registry: Registry, tags: list[str], file: Path) -> None:
    """Unlike `helm package`, this records no time, and so writes the same file in each run."""
    paths = filter(Path.is_file, CHART.rglob("*"))
    texts = {path.relative_to(CHART).as_posix(): path.read_text() for path in paths}
    fields = dict(re.findall(r"^(\w+): (.*)", texts["Chart.yaml"], re.MULTILINE))
    if fields["version"] != VERSION or fields["appVersion"] not in tags:
        raise PublishError(f"Chart.yaml must have version {VERSION}, and an appVersion of {tags}")
    if source := os.environ.get("SOURCE_URL"):
        texts["Chart.yaml"] += f"sources: {json.dumps([source])}\n"
    texts["LICENSE"] = (ROOT / "LICENSE").read_text()
    for name in ("values.yaml", "README.md"):
        text = texts[name].replace(LOCAL_REPOSITORY, registry.images)
        texts[name] = text.replace("deploy/chart", f"oci://{registry.chart}")
    with gzip.GzipFile(file, "wb", mtime=0) as packed, tarfile.open(None, "w", packed) as tar:
        for name, text in sorted(texts.items()):
            entry = tarfile.TarInfo(f"kvorum/{name}")
            entry.size = len(text.encode())
            tar.addfile(entry, io.BytesIO(text.encode()))
    run("helm", "lint", file)


def find_archives(directory: Path) -> list[dict[str, Path]]:
    """Return each version's archives. If any has an architecture, all must have it."""
    found = directory.glob(f"kvorum-{VERSION}-etcd*-*.oci.tar")
    architectures = sorted({path.name.removesuffix(".oci.tar").split("-")[-1] for path in found})
    if not architectures:
        raise PublishError(f"{directory} has no image of {VERSION}: run `make images`")
    return [
        {arch: directory / f"kvorum-{VERSION}-etcd{minor}-{arch}.oci.tar" for arch in architectures}
        for minor in MINORS
    ]


def write_checksums(file: Path, digests: dict[str, str]) -> None:
    file.write_text("".join(f"{digests[name]}  {name}\n" for name in sorted(digests)))


def publish(directory: Path, registry: Registry, layout: Layout, *, dry_run: bool) -> None:
    indexes = dict(map(layout.add_index, find_archives(directory)))
    chart = directory / f"kvorum-{VERSION}.tgz"
    package_chart(registry, [*indexes], chart)
    paths = directory.glob(f"kvorum*-{VERSION}[.-]*")
    files = {path.name: sha256(path.read_bytes()) for path in paths}
    images = {f"{registry.images}:{tag}": digest for tag, digest in indexes.items()}
    write_checksums(directory / "SHA256SUMS", files)
    write_checksums(directory / "IMAGES", images)
    # The chart comes last, so that it never names an image that is missing.
    wanted = images | {f"{registry.chart}:{VERSION}": files[chart.name]}
    present = {name for name, digest in wanted.items() if registry.has(name, digest)}
    for name, digest in wanted.items():
        if name in present or dry_run:
            print(f"{name}: {'is there already' if name in present else 'would be pushed'}")
            continue
        if name in images:
            registry.push_index(layout, name.rpartition(":")[2])
        else:
            registry.push_chart(chart)
        if not registry.has(name, digest):
            raise PublishError(f"the registry has not kept {name}")
        print(f"{name}: pushed", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("directory", type=Path, help="with the files of `make release`")
    parser.add_argument("registry", help="such as registry.example/owner")
    parser.add_argument("--dry-run", action="store_true", help="do everything but push")
    parser.add_argument("--plain-http", action="store_true", help="the registry has no TLS")
    args = parser.parse_args()
    registry = Registry(args.registry.lower().rstrip("/"), args.plain_http)
    if not REGISTRY.fullmatch(registry.name):
        parser.error(f"{args.registry!r} is not HOST[:PORT][/PATH]")
    if not re.fullmatch(r"\d+\.\d+\.\d+", VERSION):
        parser.error(f"kubeadm would sort an image of {VERSION} above that of the final release")
    try:
        with tempfile.TemporaryDirectory() as work:
            publish(args.directory, registry, Layout(Path(work)), dry_run=args.dry_run)
    except (PublishError, OSError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
