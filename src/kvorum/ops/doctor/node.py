"""Doctor's checks of this node: its disk, and its static Pod's image against data and kubeadm."""

import asyncio
from pathlib import Path

from kvorum.client import Client
from kvorum.errors import WireError
from kvorum.ops.deploy.image_names import KUBEADM_RULE, kubeadm_keys, version_in
from kvorum.ops.doctor.findings import Check, Finding, Findings, Severity
from kvorum.ops.node.static_pod import StaticPod, find_copies
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.status.cluster_status import ClusterView
from kvorum.ops.status.implementation import KVORUM
from kvorum.ops.upgrade import runtime
from kvorum.ops.upgrade.image import is_kvorum_image
from kvorum.ops.upgrade.kubeadm import CONFIG_MAP, Kubeadm, edit_by_hand
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.storage.lmdb import is_lmdb

_TARGET = "this node"


async def check_node(client: Client, view: ClusterView, manifest: Path) -> list[Finding]:
    """Return the findings of this node; none if it has no static Pod of the cluster."""
    if (pod := StaticPod.read(manifest)) is None:
        return []
    urls = {*pod.settings.get("advertise-client-urls", "").split(",")}
    own = [member for member in view.members if urls & {*member.client_urls}]
    findings = [*check_copies(manifest)] if own else []
    try:
        if node := await Kubeadm.find(client, view, manifest):
            await asyncio.to_thread(findings.extend, _check_kubeadm(node))
        elif any(not (member.status or find_process(view.id, member.id)) for member in own):
            findings += check_image_and_data(pod)
    except (OperationError, WireError, OSError) as error:
        # Not UNKNOWN: the cluster's health, and so the exit code, does not depend on it.
        text = f"could not check whether {CONFIG_MAP} names {pod.image}: {error}"
        findings.append(Finding(Severity.NOTE, Check.KUBEADM, _TARGET, "could not check", text))
    return findings


def check_copies(manifest: Path) -> Findings:
    """Yield a warning for each file that the kubelet may run in place of the manifest."""
    for text, fix in find_copies(manifest):
        yield Finding(Severity.WARNING, Check.POD_MANIFEST, _TARGET, "has a copy", text, f"{fix}.")


def check_image_and_data(pod: StaticPod | None) -> Findings:
    """Yield a problem if a Pod that is down has stock's image, and an unconverted database."""
    if pod is None or (data_dir := pod.host_path("data-dir")) is None:
        return
    if not is_lmdb(data_dir / "member" / "snap" / "db") or is_kvorum_image(pod.image):
        return
    known = [name for name in runtime.list_images() if KVORUM in name]
    text = (
        f"{pod.path} names stock etcd ({pod.image}), which cannot open the database of Kvorum"
        f" 0.8.0 or earlier in {data_dir}"
    )
    fix = (
        f"Set `image:` there back to {' or '.join(known) or 'the image of Kvorum'}, and leave the"
        " data as it is. When the member is up, `kvorum migrate --local --yes` tells kubeadm."
    )
    yield Finding(Severity.PROBLEM, Check.POD_IMAGE, _TARGET, "stock etcd", text, fix)


def _check_kubeadm(node: Kubeadm) -> Findings:
    configuration, pod = node.read(runtime.QUERY_S_MAX), node.pod
    if configuration.local is None:
        return
    named, version = configuration.image, pod.settings.get("emulated-version")
    tagged, is_pinned = version_in(pod.image), "imageTag" in configuration.keys
    expected = version_in(configuration.stock_image()) if is_pinned else None
    if is_pinned and not kubeadm_keys(named):
        text = f"`kubeadm upgrade` fails on {named}, which {CONFIG_MAP} names"
        fix = f"Name the image {KUBEADM_RULE}. Set that in the ConfigMap and in each manifest."
        yield Finding(Severity.WARNING, Check.KUBEADM, _TARGET, "invalid tag", text, fix)
    # Without imageTag, kubeadm moves stock etcd from version to version itself.
    elif named != pod.image and (node.runs_kvorum or named != pod.image.rpartition(":")[0]):
        text = (
            f"{pod.path} names {pod.image}, but {CONFIG_MAP} names {named}. `kubeadm upgrade`"
            " would start that on this member's data or, if its version is lower, skip etcd and"
            " the renewal of its certificates"
        )
        command = "kvorum migrate --local --yes" + ("" if node.runs_kvorum else " --to=etcd")
        fix = (
            "Finish the migration or upgrade on every node first. If it is finished, run"
            f" `{command}`, or {edit_by_hand(pod.path, pod.image)}."
        )
        yield Finding(Severity.WARNING, Check.KUBEADM, _TARGET, "another image", text, fix)
    elif version and tagged and version.split(".")[:2] != tagged.short.split("."):
        text = f"`kubeadm upgrade` would drop --emulated-version={version} from {pod.path}"
        fix = f"Before that, set imageTag in {CONFIG_MAP} to that of an image of {version}."
        yield Finding(Severity.WARNING, Check.KUBEADM, _TARGET, "another version", text, fix)
    elif tagged and expected and tagged < expected:
        text = (
            f"this version of Kubernetes comes with etcd {expected.short}, but imageTag in"
            f" {CONFIG_MAP} keeps the member at {tagged.short}"
        )
        fix = (
            "On each node, run `kvorum upgrade run --local --image=IMAGE` with an image of"
            f" {tagged.major}.{tagged.minor + 1}."
        )
        yield Finding(Severity.WARNING, Check.KUBEADM, _TARGET, "older etcd", text, fix)
    else:
        text = f"{CONFIG_MAP} agrees with {pod.path}"
        yield Finding(Severity.OK, Check.KUBEADM, _TARGET, "same image", text)
