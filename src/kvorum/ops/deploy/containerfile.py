"""The Containerfile of Kvorum.

kubeadm rewrites the etcd Pod on each `init`, `join` and `upgrade`, and drops any flag that was
added. The image therefore emulates the version in its tag without a flag.
"""

import re
import shlex

from kvorum.base.version import __version__
from kvorum.ops.deploy.image_names import release_image_name
from kvorum.proto.versions import Version

_DEBIAN_PYTHON = re.compile(r"(.*/)?python:(?!.*(alpine|windows)).+")

_INSTALL = """\
# hadolint ignore=DL3008
RUN apt-get update \\
    && apt-get install --yes --no-install-recommends {} \\
    && rm -rf /var/lib/apt/lists/*
"""

_STOCK_LAYOUT = """\
# Stock's paths. With no arguments, `etcd` reopens the volume of an image of Kvorum 0.2 or older,
# whose default data directory was /var/lib/etcd itself.
# hadolint ignore=SC2016
RUN mkdir -p /usr/local/bin /var/etcd /var/lib/etcd \\
    && chmod 1777 /var/lib/etcd \\
    && ln -s /opt/kvorum/bin/etcdctl /opt/kvorum/bin/etcdutl /usr/local/bin \\
    && ln -s /opt/kvorum/bin/kvorum /usr/local/bin \\
    && printf '%s\\n' '#!/bin/sh' \\
    '[ $# = 0 ] && [ -z "$ETCD_DATA_DIR" ] && [ -d /var/lib/etcd/member ] &&' \\
    '    set -- --data-dir=/var/lib/etcd' \\
    'exec /opt/kvorum/bin/etcd "$@"' > /usr/local/bin/etcd \\
    && chmod 755 /usr/local/bin/etcd
ENV PATH=/opt/kvorum/bin:$PATH
# The version in the tag. The flag --emulated-version overrides it.
ENV ETCD_EMULATED_VERSION={minor}
LABEL org.opencontainers.image.title="Kvorum" \\
    org.opencontainers.image.description="etcd in Python, emulating etcd {minor}" \\
    org.opencontainers.image.version="{release}" \\
    org.opencontainers.image.licenses="Apache-2.0"
# It runs as root, like etcd's own image, so that it can read kubeadm's keys and data.
WORKDIR /var/lib/etcd
VOLUME /var/lib/etcd
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]
"""


def archive_containerfile_text(version: Version) -> str:
    """Return a Containerfile that unpacks the release archive, and emulates `version`."""
    name = f"kvorum-{__version__}-linux"
    return f"""\
# podman build --file Containerfile --tag {release_image_name(version)} DIRECTORY
# DIRECTORY has {name}-ARCH.tar.gz; after `make bundle` it is dist.
# Any base with glibc 2.28 or newer, sh and coreutils will do.
ARG BASE=debian:13-slim
FROM $BASE
ARG TARGETARCH
ADD {name}-$TARGETARCH.tar.gz /opt/
ARG CA_BUNDLE=/etc/ssl/certs/ca-certificates.crt
RUN ln -s "{name}-$TARGETARCH" /opt/kvorum \\
    && mkdir -p /etc/ssl/certs \\
    && if [ ! -e $CA_BUNDLE ]; then ln -s /opt/kvorum/ssl/cert.pem $CA_BUNDLE; fi
{_STOCK_LAYOUT.format(minor=version.short, release=__version__)}"""


def containerfile_text(base: str, extras: str, version: Version) -> str:
    """Return a Containerfile that builds Kvorum from source, and emulates `version`.

    `base` is an image with Python 3.15 or newer. `extras` are package extras, separated by commas.
    """
    ssh = _INSTALL.format("openssh-client") if "backup-sftp" in extras else ""
    if _DEBIAN_PYTHON.fullmatch(base):
        compiler = _INSTALL.format("gcc libc6-dev") + "ARG COMPILED=true"
    else:
        compiler = "# Set it to true if the base has a C compiler and Python's headers.\n"
        compiler += "ARG COMPILED=false"
    groups = shlex.join(["runtime", *extras.lower().replace("_", "-").replace(",", " ").split()])
    return f"""\
# In a clone of Kvorum: podman build --file Containerfile --tag {release_image_name(version)} .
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
# Python's images come without bytecode. Each new container would compile it again.
RUN python3 -c 'import compileall as c; c.compile_path(maxlevels=9, quiet=2)'
{_STOCK_LAYOUT.format(minor=version.short, release=__version__)}"""
