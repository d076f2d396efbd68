"""The preflight checks of a static Pod's new image.

The kubelet stops the old Pod before it pulls the new one's image, so a wrong name would keep the
member down. Like kubeadm, a run therefore pulls first.
"""

import json
import platform
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kvorum.ops.deploy.image_names import tag_of, version_in
from kvorum.ops.operation.errors import OperationError, ProgressCallback
from kvorum.ops.status.implementation import KVORUM, NAMES, STOCK
from kvorum.ops.upgrade import runtime
from kvorum.ops.upgrade.preflight import PreflightFinding, Unchecked
from kvorum.proto.versions import Version

_REFERENCE: Final = re.compile(r"[\w\[][\w.:/@+\[\]-]*", re.ASCII)
_ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64"}
_KVORUM_VARIABLE: Final = "ETCD_EMULATED_VERSION="
"""Kvorum's image sets it."""


@dataclass(frozen=True, slots=True)
class NewImage:
    """The image that a member's Pod is to get, and what that must be."""

    name: str
    pull_policy: str
    """The manifest's `imagePullPolicy`; it may be empty."""
    implementation: str
    version: Version

    @property
    def is_always_pulled(self) -> bool:
        """Whether the kubelet asks the registry even if the runtime has the image."""
        if self.pull_policy:
            return self.pull_policy == "Always"
        return tag_of(self.name) == "latest" or not (tag_of(self.name) or "@" in self.name)


def is_kvorum_image(name: str) -> bool:
    """Return whether an image is Kvorum's: by its configuration, or without one by its name."""
    image = runtime.find_image(name) if _REFERENCE.fullmatch(name) else None
    return _KVORUM_VARIABLE in json.dumps(image.spec) if image and image.spec else KVORUM in name


def check_image(
    member: str, new: NewImage, report_progress: ProgressCallback, pull_s_max: float | None
) -> Iterator[PreflightFinding]:
    """Yield what is wrong with the image for the member with this label, and what is unchecked.

    `pull_s_max` is the timeout of a pull; None in a dry run, which does not pull.
    """
    name = new.name
    if not _REFERENCE.fullmatch(name):
        yield PreflightFinding(member, f"{name!r} is not the name of an image", "Correct --image")
        return
    if (tagged := version_in(name)) and (finding := _check_version(member, new, tagged)):
        yield finding
        if finding.blocks:
            return
    kind = Unchecked if pull_s_max is None else PreflightFinding
    if not runtime.has_crictl():
        problem = f"without crictl, it is unknown whether the runtime has or can pull {name}"
        yield kind(member, problem, "Install crictl (the package cri-tools)")
        return
    image = runtime.find_image(name)
    if image is None and (failure := runtime.failure()):
        remedy = (
            "Start the runtime, or name its socket in CONTAINER_RUNTIME_ENDPOINT or"
            " /etc/crictl.yaml"
        )
        yield kind(member, f"the container runtime does not respond: {failure}", remedy)
        return
    if image is None or new.is_always_pulled:
        yield from _pull(member, new, report_progress, pull_s_max)
        image = runtime.find_image(name) if pull_s_max is not None else image
    if image is not None:
        yield from _check_content(member, new, image)


def _pull(
    member: str, new: NewImage, report_progress: ProgressCallback, timeout_s: float | None
) -> Iterator[PreflightFinding]:
    by_hand = f"`crictl pull {shlex.quote(new.name)}`"
    policy = ", and set the Pod's imagePullPolicy to IfNotPresent" if new.is_always_pulled else ""
    if timeout_s is None:
        problem = f"{new.name} has to be pulled, which --dry-run does not do"
        yield Unchecked(member, problem, f"Run {by_hand}{policy}")
        return
    report_progress(f"pulling {new.name}")
    try:
        runtime.pull_image(new.name, timeout_s)
    except OperationError as error:
        remedy = (
            f"Correct --image if the name is wrong. Otherwise import the image, or run {by_hand}"
            f" with --creds{policy}"
        )
        yield PreflightFinding(member, f"the runtime cannot pull {new.name}: {error}", remedy)
        return
    if runtime.find_image(new.name) is None:
        problem = f"the runtime has pulled {new.name}, but reports no details of that image"
        yield Unchecked(
            member, problem, f"Check the image with `crictl inspecti {shlex.quote(new.name)}`"
        )


def _check_version(member: str, new: NewImage, tagged: Version) -> PreflightFinding | None:
    """Return a finding if `tagged`, the version in the image's tag, is not the wanted one."""
    wanted = new.version.short
    if tagged.short == wanted:
        return None
    problem = f"{new.name} is tagged as etcd {tagged.short}, not {wanted}"
    if new.implementation == KVORUM and tagged > new.version:
        remedy = (
            f"The Pod gets --emulated-version={wanted}, which `kubeadm upgrade` drops. To keep"
            f" that version, pass an image of {wanted} with --image"
        )
        return PreflightFinding(member, problem, remedy, blocks=False)
    return PreflightFinding(member, problem, f"Pass an image of {wanted} with --image")


def _check_content(member: str, new: NewImage, image: runtime.Image) -> Iterator[PreflightFinding]:
    # Kvorum gets its version from a flag, so only stock etcd depends on the image's.
    if new.implementation == STOCK and not version_in(new.name):
        if tagged := next(filter(None, map(version_in, image.names)), None):
            yield from filter(None, [_check_version(member, new, tagged)])
        else:
            problem = f"no tag of {new.name} names a version of etcd"
            yield Unchecked(
                member, problem, f"Make sure that the image has etcd {new.version.short}"
            )
    if not image.spec:
        problem = f"the runtime does not report the configuration of {new.name}"
        yield Unchecked(
            member, problem, f"Make sure that --image names an image of {NAMES[new.implementation]}"
        )
        return
    built_for, own = image.spec.get("architecture"), _ARCHITECTURES.get(platform.machine())
    if built_for and own and built_for != own:
        yield PreflightFinding(
            member, f"{new.name} is built for {built_for}", f"Pass an image for {own}"
        )
    text = json.dumps(image.spec)
    # One of a custom build has no such variable, but its name or its history tells.
    may_be_kvorum = _KVORUM_VARIABLE in text or KVORUM in (new.name + text).lower()
    # Any sign will do for Kvorum. For stock, only the sure sign of Kvorum rejects an image.
    if not may_be_kvorum if new.implementation == KVORUM else _KVORUM_VARIABLE in text:
        problem = f"{new.name} is not an image of {NAMES[new.implementation]}"
        yield PreflightFinding(member, problem, "Correct --image")
