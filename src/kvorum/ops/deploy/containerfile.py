"""How an image with Kvorum in it is built and named.

kubeadm writes the etcd Pod anew at each `init`, `join` and `upgrade`, with the image
`REPOSITORY/etcd:TAG` and with the flags of the etcd version that it reads from the tag. So the
image has such a name, and emulates that version without a flag.
"""

from __future__ import annotations

import json
import re

from kvorum.proto.versions import SERVER_VERSIONS, Version

REPOSITORY = "localhost/kvorum"
"""No registry is asked for it, so nobody else can publish an image of this name."""

_KUBEADM_IMAGE = re.compile(r".+/etcd:v?(\d{1,9})\.(\d{1,9})\.(\d{1,9})(-[\w.-]+)?(@.+)?")

_INSTALL_SSH = """\
# hadolint ignore=DL3008
RUN apt-get update \\
    && apt-get install --yes --no-install-recommends openssh-client \\
    && rm -rf /var/lib/apt/lists/*
"""


def image_name(version: Version) -> str:
    """The image that emulates a minor version. As in stock's tags, the suffix counts its builds."""
    return f"{REPOSITORY}/etcd:{SERVER_VERSIONS.get(version.short, version)}-0"


def version_of_image(image: str) -> Version | None:
    """The etcd version that kubeadm reads from an image; None: kubeadm cannot name this image."""
    match = _KUBEADM_IMAGE.fullmatch(image)
    return Version(*map(int, match.group(1, 2, 3))) if match else None


def containerfile_text(base: str, extras: str, version: Version) -> str:
    """A Containerfile, for Podman, Buildah and Docker.

    Args:
        base: an image with Python 3.11 or newer.
        extras: extras of the package, separated by commas.
        version: of etcd, which the image emulates.
    """
    ssh = _INSTALL_SSH if "backup-sftp" in extras else ""
    return f"""\
# In a clone of Kvorum: podman build --file deploy/Containerfile --tag {image_name(version)} .
FROM {base} AS build
COPY pyproject.toml README.md LICENSE /kvorum/
COPY src /kvorum/src
RUN python3 -m venv /opt/kvorum \\
    && /opt/kvorum/bin/pip install --no-cache-dir {json.dumps(f"/kvorum[{extras}]")}

FROM {base}
{ssh}COPY --from=build /opt/kvorum /opt/kvorum
ENV PATH=/opt/kvorum/bin:$PATH
# The version in the tag. The flag --emulated-version overrides it.
ENV ETCD_EMULATED_VERSION={version.short}
# It runs as root, like etcd's own image: so it can read the keys and the data of kubeadm.
VOLUME /var/lib/etcd
EXPOSE 2379 2380
CMD ["etcd", "--data-dir=/var/lib/etcd"]
"""
