"""Build the disk of a node that is ready for `kubeadm init`: python -m tests.node.disk DISK

It has Debian with containerd, the kubelet, kubeadm, kubectl and crictl, and the files of `root/`.
Nothing of Kvorum is on it. No registry is needed: the images that kubeadm asks for are made here,
of conda-forge's Kubernetes and of stock etcd.
"""

import hashlib
import io
import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.node.guest import Guest
from tests.support.stock import STOCK

FILES = Path(__file__).with_name("root")
KUBERNETES = STOCK / "kubernetes/bin"
PACKAGES = (
    *("systemd-sysv", "dbus", "kmod", "linux-image-cloud-amd64", "openssh-server", "procps"),
    *("containerd", "runc", "containernetworking-plugins", "iproute2", "iptables"),
)
UNUSED_UNITS = (
    "systemd-udevd",
    "systemd-udev-trigger",
    "systemd-logind",
    "getty@",
    "serial-getty@",
)
GLIBC = ("libc.so.6", "libresolv.so.2", "libpthread.so.0")
SANDBOX_IMAGE = "localhost/pause:1"
# `kubeadm upgrade` checks the cluster with a Job that runs `pause -v`, which must exit.
PAUSE = "#include <unistd.h>\nint main(int count, char **_) { while (count == 1) pause(); }"


def run(*command, **options) -> str:
    return subprocess.check_output(list(map(str, command)), text=True, **options)


def install_system(root: Path) -> None:
    # Before the packages, because the kernel's initramfs is made from them; and after, to replace
    # the packages' own configuration.
    copy = f'cp -R {FILES}/. "$1"'
    hooks = [f"--essential-hook={copy}", f"--customize-hook={copy}"]
    options = ["--variant=apt", "--dpkgopt=force-confold", f"--include={','.join(PACKAGES)}"]
    run("mmdebstrap", "--quiet", *options, *hooks, "trixie", root)
    (root / "etc/resolv.conf").write_text("")
    for program in ("kubeadm", "kubelet", "kubectl"):
        shutil.copy(KUBERNETES / program, root / "usr/bin")
    shutil.copy(STOCK / "crictl/bin/crictl", root / "usr/bin")
    run("chroot", root, "systemctl", "--quiet", "enable", "machine", "kubelet")
    run("chroot", root, "systemctl", "--quiet", "mask", *(f"{u}.service" for u in UNUSED_UNITS))


def images_of_kubeadm(root: Path, work: Path) -> dict[str, dict[str, Path]]:
    """Return each image's name and files. The addons are not run, so theirs only have to exist."""
    run("cc", "-static", "-xc", "-", "-o", work / "pause", input=PAUSE)
    pause = {"pause": work / "pause"}
    glibc = {f"lib/x86_64-linux-gnu/{one}": root / "lib/x86_64-linux-gnu" / one for one in GLIBC}
    glibc["lib64/ld-linux-x86-64.so.2"] = root / "lib/x86_64-linux-gnu/ld-linux-x86-64.so.2"
    files = {"etcd": {"usr/local/bin/etcd": STOCK / "3.6/bin/etcd"}}
    for name in ("kube-apiserver", "kube-controller-manager", "kube-scheduler"):
        files[name] = {f"usr/local/bin/{name}": KUBERNETES / name, **glibc}
    version = run(KUBERNETES / "kubeadm", "version", "--output=short").strip()
    listed = run(
        KUBERNETES / "kubeadm", "config", "images", "list", "--kubernetes-version", version
    )
    return {
        image: files.get(image.rpartition("/")[2].partition(":")[0], pause)
        for image in (*listed.split(), SANDBOX_IMAGE)
    }


def save_images(images: dict[str, dict[str, Path]], path: Path) -> None:
    """Write images of one layer each, in the format of `docker save`."""
    blobs: dict[str, bytes] = {}

    def add(content: bytes) -> str:
        blobs[digest := hashlib.sha256(content).hexdigest()] = content
        return digest

    manifest = []
    for image, files in images.items():
        content = io.BytesIO()
        with tarfile.open(fileobj=content, mode="w", dereference=True) as tar:
            for name, source in files.items():
                tar.add(source, name)
        layer = add(content.getvalue())
        process = {"Env": ["PATH=/usr/local/bin"], "Entrypoint": [f"/{next(iter(files))}"]}
        config = {"os": "linux", "architecture": "amd64", "config": process}
        config["rootfs"] = {"type": "layers", "diff_ids": [f"sha256:{layer}"]}
        manifest.append(
            {"RepoTags": [image], "Layers": [layer], "Config": add(json.dumps(config).encode())}
        )
    blobs["manifest.json"] = json.dumps(manifest).encode()
    with tarfile.open(path, "w") as tar:
        for name, blob in blobs.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(blob)
            tar.addfile(entry, io.BytesIO(blob))


def build(disk: Path, work: Path) -> None:
    root, directory, partial = work / "root", disk.parent, disk.with_suffix(".partial")
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    install_system(root)
    save_images(images_of_kubeadm(root, work), root / "root/images.tar")
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / "key")
    (root / "root/.ssh").mkdir(mode=0o700, exist_ok=True)
    shutil.copy(directory / "key.pub", root / "root/.ssh/authorized_keys")
    for name in ("vmlinuz", "initrd.img"):
        shutil.copy(root / name, directory)
    run("mke2fs", "-q", "-t", "ext4", "-d", root, partial, "12G")
    with Guest(partial, work, keeps_changes=True) as guest:
        guest.run("ctr --namespace=k8s.io images import images.tar")
        guest.run("rm images.tar")
        guest.shut_down()
    partial.rename(disk)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        build(Path(sys.argv[1]).absolute(), Path(temporary))
