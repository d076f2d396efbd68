"""Build the image of one emulated version as an OCI archive: `make images`.

    python tools/image.py BASE VERSION FILE

BASE is a tar file of a root file system, and the release archive is beside FILE. The image is that
of `kvorum deploy Containerfile`, for this machine's architecture. The variable SOURCE_URL names the
repository, to which GitHub's registry then links the image.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from kvorum.ops.deploy.containerfile import archive_containerfile_text
from kvorum.ops.deploy.image_names import release_image_name
from kvorum.proto.versions import SERVER_VERSIONS, Version


def build(base: Path, version: Version, file: Path, work: Path) -> None:
    def buildah(*words: object) -> str:
        # Its own storage, of the kind that also works inside a container.
        storage = ["--storage-driver=vfs", f"--root={work}/storage", f"--runroot={work}/run"]
        return subprocess.check_output(["buildah", *storage, *map(str, words)], text=True).strip()

    empty = buildah("from", "scratch")
    buildah("add", "--quiet", empty, base, "/")
    buildah("config", "--env=PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", empty)
    buildah("commit", "--quiet", "--rm", empty, "localhost/base")
    (work / "Containerfile").write_text(archive_containerfile_text(version))
    name = release_image_name(version)
    flags = ["--pull-never", "--isolation=chroot", "--build-arg=BASE=localhost/base"]
    flags.append(f"--build-arg=TARGETARCH={buildah('info', '--format={{.host.arch}}')}")
    if source := os.environ.get("SOURCE_URL"):
        flags.append(f"--label=org.opencontainers.image.source={source}")
    buildah("bud", "--quiet", *flags, f"--file={work}/Containerfile", f"--tag={name}", file.parent)
    partial = file.with_name(f".{file.name}")
    buildah("push", "--quiet", name, f"oci-archive:{partial}:{name}")
    partial.replace(file)
    print(f"{file}: {name}, {file.stat().st_size / 1e6:.1f} MB")


def main() -> None:
    base, version, file = sys.argv[1:]
    with tempfile.TemporaryDirectory() as work:
        build(Path(base), SERVER_VERSIONS[version], Path(file), Path(work))


if __name__ == "__main__":
    main()
