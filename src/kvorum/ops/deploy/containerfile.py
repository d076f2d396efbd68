"""How an image with Kvorum in it is built."""

from __future__ import annotations

import json

_INSTALL_SSH = """\
# hadolint ignore=DL3008
RUN apt-get update \\
    && apt-get install --yes --no-install-recommends openssh-client \\
    && rm -rf /var/lib/apt/lists/*
"""


def containerfile_text(base: str, extras: str) -> str:
    """A Containerfile, for Podman, Buildah and Docker.

    Args:
        base: an image with Python 3.11 or newer.
        extras: extras of the package, separated by commas.
    """
    ssh = _INSTALL_SSH if "backup-sftp" in extras else ""
    return f"""\
# In a clone of Kvorum: podman build --file deploy/Containerfile --tag kvorum .
FROM {base} AS build
COPY pyproject.toml README.md LICENSE /kvorum/
COPY src /kvorum/src
RUN python3 -m venv /opt/kvorum \\
    && /opt/kvorum/bin/pip install --no-cache-dir {json.dumps(f"/kvorum[{extras}]")}

FROM {base}
{ssh}COPY --from=build /opt/kvorum /opt/kvorum
ENV PATH=/opt/kvorum/bin:$PATH
# It runs as root, like etcd's own image: so it can read the keys and the data of kubeadm.
VOLUME /var/lib/etcd
EXPOSE 2379 2380
CMD ["etcd", "--data-dir=/var/lib/etcd"]
"""
