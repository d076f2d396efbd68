"""The names of etcd images: a release's, and those that kubeadm can use.

kubeadm names the image `REPOSITORY/etcd:TAG`. `kubeadm upgrade` fails unless the tag is a semantic
version, in which `_` stands for `+`. So a digest cannot follow it.

Source: kubernetes cmd/kubeadm/app/phases/upgrade/staticpods.go. tests/kubernetes/test_kubeadm.py
checks the rule against kubeadm.
"""

import re
from typing import Final

from kvorum.base.version import __version__
from kvorum.proto.versions import SERVER_VERSIONS, Version

KUBEADM_KEYS: Final = ("imageRepository", "imageTag")
KUBEADM_RULE: Final = "REPOSITORY/etcd:TAG, with a version such as 3.6.5-0 as the tag and no digest"

_NUMBER: Final = r"(0|[1-9][0-9]*)"
_BUILD: Final = r"[0-9A-Za-z-]+"
_PRERELEASE: Final = rf"({_NUMBER}|[0-9]*[A-Za-z-][0-9A-Za-z-]*)"
_SEMANTIC_VERSION: Final = re.compile(
    rf"v?{_NUMBER}(\.{_NUMBER}){{2}}(-{_PRERELEASE}(\.{_PRERELEASE})*)?(_{_BUILD}(\.{_BUILD})*)?"
)


def release_image_name(version: Version) -> str:
    """Return the name of this release's image that emulates a version.

    A node has that name once it has imported the release's file. No public registry is asked for
    it, so nobody else can publish it. The tag has Kvorum's version, because with one name for all
    releases, importing an image would upgrade a member at its next restart.
    """
    return f"localhost/kvorum/etcd:{SERVER_VERSIONS.get(version.short, version)}-{__version__}"


def kubeadm_keys(image: str) -> dict[str, str]:
    """Return the keys of `etcd.local` that name an image; none if kubeadm cannot use its name."""
    repository, _, tag = image.rpartition("/etcd:")
    if not (repository and _SEMANTIC_VERSION.fullmatch(tag)):
        return {}
    return dict(zip(KUBEADM_KEYS, (repository, tag), strict=True))


def is_kubeadm_etcd_image(image: str) -> bool:
    """Return whether kubeadm can start etcd from an image of this name."""
    return bool(kubeadm_keys(image))


def tag_of(image: str) -> str:
    return image.partition("@")[0].rpartition("/")[2].partition(":")[2]


def version_in(image: str) -> Version | None:
    """Return the minor version of etcd with which an image's tag begins."""
    match = re.fullmatch(r"v?3\.(\d{1,9})([._-].*)?", tag_of(image))
    return Version(3, int(match[1])) if match else None
