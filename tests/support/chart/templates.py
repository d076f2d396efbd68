"""The objects that the Helm chart renders."""

import subprocess

import yaml

from tests.support.stock import require_helm
from tests.support.transcript import DOCS

CHART = DOCS.parent / "deploy/chart"


def helm_template(*flags, chart=CHART):
    command = [require_helm() / "helm", "template", "db", chart, "--namespace=ns", *flags]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def objects(*flags, chart=CHART):
    done = helm_template(*flags, chart=chart)
    assert done.returncode == 0, done.stderr
    documents = filter(None, yaml.load_all(done.stdout, yaml.CSafeLoader))
    return {(one["kind"], one["metadata"]["name"]): one for one in documents}


def pods_of(rendered):
    kinds = {"StatefulSet", "Deployment", "Job"}
    return {kind: one["spec"]["template"] for (kind, _), one in rendered.items() if kind in kinds}
