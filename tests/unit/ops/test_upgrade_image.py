"""The preflight checks of a Pod's image, against a stand-in for crictl."""

import re
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvorum.ops.upgrade.image import NewImage, check_image
from kvorum.proto.versions import Version
from tests.support.crictl import Crictl, image
from tests.support.seeds import seeds

V36 = Version(3, 6)
NAME = "registry.example:5000/etcd:3.6.5-0"
DIGEST = "registry.example/etcd@sha256:" + "3" * 64


def findings(name: str, to: str = "etcd", policy: str = "", *, is_dry: bool = False) -> str:
    new = NewImage(name, policy, to, V36)
    return "\n".join(f.text for f in check_image("m1", new, print, None if is_dry else 60))


@pytest.mark.parametrize(
    ("name", "to", "expected"),
    [
        ("registry.k8s.io/etcd:3.4.13-0", "etcd", "blocker: .* tagged as etcd 3.4, not 3.6"),
        ("quay.io/coreos/etcd:v3.7.0-arm64", "etcd", "blocker: .* tagged as etcd 3.7"),
        ("store:3.60@sha256:00", "etcd", "blocker: .* tagged as etcd 3.60"),
        ("kvorum/etcd:3.5.26-0", "kvorum", "blocker: .* tagged as etcd 3.5"),
        (
            "kvorum/etcd:3.7.0-0",
            "kvorum",
            "note: .*--emulated-version=3.6.*\nblocker: .* without crictl",
        ),
        ("--help", "etcd", "blocker: .* is not the name of an image"),
        ("etcd :3.6", "etcd", "blocker: .* is not the name of an image"),
        (NAME, "etcd", "blocker: m1: without crictl"),
    ],
)
def test_name_is_checked_without_crictl(
    name: str, to: str, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert re.match(expected, findings(name, to))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "to", "described", "expected"),
    [
        (NAME, "kvorum", image(), "blocker: .* not an image of Kvorum"),
        (NAME, "etcd", image(is_kvorum=True), "blocker: .* not an image of stock etcd"),
        (NAME, "etcd", image(architecture="mips"), "blocker: .* built for mips"),
        (NAME, "kvorum", image(history="pip install kvorum"), "$"),
        (NAME, "kvorum", {"status": {}}, "not checked: .* does not report the configuration"),
        (NAME, "etcd", ["no", "object"], "not checked: .* reports no details"),
        (DIGEST, "etcd", image(), "not checked: .* no tag"),
        (DIGEST, "etcd", image(tags=("etcd:stable", "etcd:3.5.1")), "blocker: .* etcd 3.5"),
        (DIGEST, "kvorum", image(is_kvorum=True), "$"),
    ],
)
def test_pulled_image_must_fit(
    name: str, to: str, described: Any, expected: str, tmp_path: Path, monkeypatch: Any
) -> None:
    monkeypatch.setenv("PATH", Crictl(tmp_path / "bin", registry={name: described}).env["PATH"])
    assert re.match(expected, findings(name, to))


@pytest.mark.slow
def test_image_passes_only_if_the_kubelet_would_get_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    crictl = Crictl(tmp_path / "bin")
    monkeypatch.setenv("PATH", crictl.env["PATH"])
    for rng in map(Random, seeds(12)):
        name = rng.choice(["kvorum/etcd:3.6.16-0", "kvorum:latest", "host:5000/kvorum"])
        policy = rng.choice(["", "Always", "IfNotPresent", "Never"])
        case = is_present, is_published, is_dry = [rng.random() < 0.5 for _ in range(3)]
        is_down, one = rng.random() < 0.15, {name: image(is_kvorum=True)}
        crictl.update(
            images=one if is_present else {}, registry=one if is_published else {}, is_down=is_down
        )
        asks_registry = policy == "Always" or (not policy and "3.6" not in name)
        if is_present and not asks_registry and not is_down:
            expected = ""
        elif is_dry:
            expected = "not checked"
        else:
            expected = "" if is_published and not is_down else "blocker"
        text = findings(name, "kvorum", policy, is_dry=is_dry)
        assert text.partition(":")[0] == expected, (name, policy, case, is_down, text)
        assert ("does not respond: level=fatal msg=connection refused" in text) == is_down
        assert bool(crictl.images) == (is_present or not (is_dry or expected))
