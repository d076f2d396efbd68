"""The Containerfile and the image name of Kvorum.

kubeadm rewrites the etcd Pod on each `init`, `join` and `upgrade`, with the image
`REPOSITORY/etcd:TAG` and the flags of the etcd version in the tag. The image therefore has such a
name, and emulates that version without a flag.
"""

from __future__ import annotations

import re
import shlex

from kvorum.proto.versions import SERVER_VERSIONS, Version

REPOSITORY = "localhost/kvorum"
"""Never pulled from a registry, so nobody else can publish an image of this name."""

_KUBEADM_IMAGE = re.compile(r".+/etcd:v?(\d{1,9})\.(\d{1,9})\.(\d{1,9})(-[\w.-]+)?(@.+)?")

_DEBIAN_PYTHON = re.compile(r"(.*/)?python:(?!.*(alpine|windows)).+")

_INSTALL = """\
# hadolint ignore=DL3008
RUN apt-get update \\
    && apt-get install --yes --no-install-recommends {} \\
    && rm -rf /var/lib/apt/lists/*
"""


def image_name(version: Version) -> str:
    """Return the image that emulates a version. As in stock etcd's tags, `-0` is the build."""
    return f"{REPOSITORY}/etcd:{SERVER_VERSIONS.get(version.short, version)}-0"


def version_of_image(image: str) -> Version | None:
    """Return the etcd version that kubeadm reads from an image name; None if it cannot use it."""
    match = _KUBEADM_IMAGE.fullmatch(image)
    return Version(*map(int, match.group(1, 2, 3))) if match else None


def containerfile_text(base: str, extras: str, version: Version) -> str:
    """Return a Containerfile for Podman, Buildah and Docker.

    Args:
        base: a base image with Python 3.11 or newer.
        extras: comma-separated package extras.
        version: the etcd version that the image emulates.
    """
    ssh = _INSTALL.format("openssh-client") if "backup-sftp" in extras else ""
    if _DEBIAN_PYTHON.fullmatch(base):
        compiler = _INSTALL.format("gcc libc6-dev") + "ARG COMPILED=true"
    else:
        compiler = "# Set it to true if the base has a C compiler and Python's headers.\n"
        compiler += "ARG COMPILED=false"
    groups = shlex.join(["runtime", *extras.lower().replace("_", "-").replace(",", " ").split()])
    return f"""\
# In a clone of Kvorum: podman build --file deploy/Containerfile --tag {image_name(version)} .
FROM {base} AS build
{compiler}
COPY pyproject.toml requirements.lock README.md LICENSE /kvorum/
COPY tools/compiled_modules.py tools/lock.py /kvorum/tools/
COPY src /kvorum/src
RUN python3 -m venv /opt/build \\
    && /opt/build/bin/python /kvorum/tools/lock.py install runtime build \\
    && HATCH_BUILD_HOOKS_ENABLE="$COMPILED" \\
    /opt/build/bin/pip wheel --no-deps --no-build-isolation --wheel-dir=/opt/wheel /kvorum \\
    && python3 -m venv /opt/kvorum \\
    && /opt/kvorum/bin/python /kvorum/tools/lock.py install {groups} \\
    && /opt/kvorum/bin/pip install --no-cache-dir --no-deps /opt/wheel/*.whl

FROM {base}
{ssh}COPY --from=build /opt/kvorum /opt/kvorum
ENV PATH=/opt/kvorum/bin:$PATH
# The version in the tag. The flag --emulated-version overrides it.
ENV ETCD_EMULATED_VERSION={version.short}
# It runs as root, like etcd's own image, so that it can read kubeadm's keys and data.
VOLUME /var/lib/etcd
EXPOSE 2379 2380
CMD ["etcd", "--data-dir=/var/lib/etcd"]
"""
