"""docs/operate/kubernetes/ on a whole kubeadm node, with a release's files, and its output."""

import contextlib
import json
import re
import ssl
import threading
from datetime import datetime
from email.utils import parsedate_to_datetime
from http.client import HTTPException, HTTPSConnection
from itertools import pairwise
from pathlib import Path

import pytest
import yaml

from kvorum.ops.deploy.image_names import release_image_name
from kvorum.proto.versions import DEFAULT_SERVER_VERSION
from tests.node.guest import Answers, Guest
from tests.support.backups import object_store
from tests.support.release.containers import ROOT, require_archive, require_image
from tests.support.transcript import Step, matches, steps_of

pytestmark = pytest.mark.node

PAGES = "".join(
    (ROOT / f"docs/operate/kubernetes/{name}.md").read_text()
    for name in ("migrate", "back-up", "restore", "upgrade")
)
STEPS = steps_of(PAGES)
IMAGE = release_image_name(DEFAULT_SERVER_VERSION)
KUBECTL = "kubectl --kubeconfig=/etc/kubernetes/admin.conf"
# The Pods of this test use the host's network, so kube-proxy would only cost time; so would RSA.
CONFIGURATION = """\
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version --output=short)
encryptionAlgorithm: ECDSA-P256
proxy: {disabled: true}
"""
SYSTEM = "--namespace=kube-system"
AGREES = r"kubeadm-config .* OK"
YES = {r"\[y/N\]: $": lambda _: "y"}
ASSIGNMENT = re.compile(r"export |\w+=")
CRICTL_WARNING = re.compile(r"^\S*WARN\S*\[\d+\] .*\n", re.MULTILINE)
"""The page says to ignore these."""
DIAGNOSIS = """
crictl ps --all; journalctl --unit=kubelet --lines=30 --no-pager --output=cat
tail --lines=20 /var/log/pods/kube-system_{etcd,kvorum,defrag}*/*/*.log
"""


def commands(heading: str) -> list[Step]:
    """Return the commands of a section, apart from those that set variables."""
    return [one for one in STEPS if one.heading == heading and not ASSIGNMENT.match(one.command)]


class Node(Guest):
    def __init__(self, disk: Path, work: Path) -> None:
        super().__init__(disk, work)
        self.outputs: dict[Step, str] = {}
        """They are compared at the end: a run takes too long to stop at the first difference."""

    def follow(self, step: Step, answers: Answers | None = None, flags: str = "") -> None:
        """Run a command of the page, with the variables that its section has set by then."""
        earlier = [one.command for one in STEPS[: STEPS.index(step)] if one.heading == step.heading]
        script = "\n".join([*filter(ASSIGNMENT.match, earlier), step.command + flags])
        self.outputs[step] = CRICTL_WARNING.sub("", self.run(script, answers))

    def kubectl(self, words: str) -> str:
        return self.output(f"{KUBECTL} {words}")

    def wait_for_api(self) -> None:
        self.wait_for(f"{KUBECTL} get --raw=/readyz")

    def objects(self) -> dict[str, str]:
        """Return the UIDs of the test's objects, by name."""
        items = json.loads(self.kubectl("get secrets,configmaps,deployments --output=json"))[
            "items"
        ]
        return {item["metadata"]["name"]: item["metadata"]["uid"] for item in items}

    def running_image(self) -> str:
        (container,) = json.loads(self.output("crictl ps --name='^etcd$' -o json"))["containers"]
        return container["image"]["userSpecifiedImage"]

    def kubeadm_etcd(self) -> dict[str, str]:
        field = "--output=jsonpath={.data.ClusterConfiguration}"
        text = self.kubectl(f"--namespace=kube-system get configmap kubeadm-config {field}")
        return yaml.safe_load(text)["etcd"]["local"]

    def assert_controllers_work(self, replicas: int) -> None:
        self.kubectl(f"scale deployment/app --replicas={replicas}")
        self.wait_for(f"[ $({KUBECTL} get pods --output=name | wc -l) = {replicas} ]")

    def ready_at(self) -> datetime | None:
        """Return the node's time if `/readyz` succeeds. A client on the node would cost it more."""
        unverified = ssl.create_default_context()
        unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
        connection = HTTPSConnection("127.0.0.1", self.api_port, timeout=60, context=unverified)
        with contextlib.closing(connection), contextlib.suppress(OSError, HTTPException):
            connection.request("GET", "/readyz")
            if (response := connection.getresponse()).status == 200:
                return parsedate_to_datetime(response.headers["Date"])
        return None

    @contextlib.contextmanager
    def showing_outage(self):
        """Print the longest time between two successes of `/readyz`, for the page's figure."""
        times, done = [self.ready_at()], threading.Event()

        def poll():
            while not done.wait(1):
                times.append(self.ready_at())

        thread = threading.Thread(target=poll)
        thread.start()
        try:
            yield
            self.wait_for_api()
        finally:
            done.set()
            thread.join()
        successes = filter(None, [*times, self.ready_at()])
        longest = max(end - start for start, end in pairwise(successes))
        print(f"\nThe API server was unavailable for {longest.seconds} s of the node's time.")


@contextlib.contextmanager
def untouched_node(work: Path):
    """Boot the node, and put the release's files and the variables of an S3 store on it."""
    files = [require_archive(), require_image("3.6")]
    with Node(ROOT / "build/node/disk.img", work) as node, object_store(work / "s3.log") as store:
        node.expose(int(store.env["AWS_ENDPOINT_URL"].rpartition(":")[2]))
        (work / "s3.env").write_text("".join(f"{key}={text}\n" for key, text in store.env.items()))
        node.upload(work / "s3.env", *files, files[0].with_name("SHA256SUMS"))
        yield node


def init_on_stock(node):
    node.output(f"cat > kubeadm.yaml <<END\n{CONFIGURATION}END")
    node.run("kubeadm init --config=kubeadm.yaml --ignore-preflight-errors=NumCPU")
    # Its image is a stub, but `kubeadm upgrade` fails without the Deployment.
    node.kubectl("--namespace=kube-system scale deployment/coredns --replicas=0")
    node.kubectl("create secret generic password --from-literal=password=old")
    node.kubectl("create deployment app --image=localhost/pause:1")  # the taint keeps it pending
    node.assert_controllers_work(1)
    assert "kvorum" not in node.running_image()


def migrate_in_six_commands(node):
    install, (check, migrate) = commands("1. Install"), commands("2. Migrate")
    assert len([*install, check, migrate]) <= 6
    before, manifest = node.objects(), node.output("cat /etc/kubernetes/manifests/etcd.yaml")
    for step in (*install, check):
        node.follow(step)
    assert node.output("cat /etc/kubernetes/manifests/etcd.yaml") == manifest
    with node.showing_outage():
        node.follow(migrate, YES)
    assert node.running_image() == IMAGE
    assert "{imageRepository}/etcd:{imageTag}".format(**node.kubeadm_etcd()) == IMAGE
    assert node.objects() == before
    assert re.search(AGREES, node.run("kvorum doctor"))


def start_backups_and_defragment(node):
    for step in commands("Schedule backups and defragmentation"):
        node.follow(step)
    node.kubectl(f"{SYSTEM} create job defrag --from=cronjob/kvorum-defrag")
    node.kubectl(f"{SYSTEM} wait job/defrag --for=condition=complete --timeout=5m")


def wait_stored(node, name):
    """Create a ConfigMap, and return its revision once the store can restore that."""
    field = "--output=jsonpath={.metadata.resourceVersion}"
    revision = int(node.kubectl(f"create configmap {name} {field}"))
    flags = f"--store=s3://backups/etcd --to-revision={revision} --save-snapshot=none --dry-run"
    node.wait_for(f"env $(cat s3.env) kvorum restore {flags}")
    return revision


def replace_the_backups_certificate(node):
    file = "/etc/kubernetes/pki/apiserver-etcd-client.crt"
    node.run(f"cp {file} {file}.new && mv {file}.new {file}")
    pods = f"{SYSTEM} get pods --selector=app.kubernetes.io/name=kvorum-backup"
    field = "--output=jsonpath='{.items[0].status.containerStatuses[0].restartCount}'"
    node.wait_for(f'[ "$({KUBECTL} {pods} {field})" -ge 1 ]')


def restore_to_a_revision(node):
    revision, before = wait_stored(node, "kept"), node.objects()
    assert "kept" in before
    node.kubectl("delete secret password")
    wait_stored(node, "later")
    dry_run, restore, *rest = commands("Restore the etcd of a Kubernetes cluster")
    titles = {title.start(): title[1] for title in re.finditer(r"\*\*(\d)/7\.", PAGES)}
    steps: dict[str, list[Step]] = {}
    for step in rest:
        number = titles[max(start for start in titles if start < step.span[0])]
        steps.setdefault(number, []).append(step)

    def do_step(prompt):
        for step in steps.pop(prompt[1]):
            node.follow(step)
        return ""

    prompts = {r"(\d)/7 .*\n\s+Press Enter.*\n": do_step}
    node.follow(dry_run, flags=f" --to-revision={revision}")
    node.follow(restore, prompts, f" --to-revision={revision}")
    assert not steps
    assert node.objects() == before
    node.assert_controllers_work(2)
    wait_stored(node, "restored")  # the service has outlasted the API server and the member
    node.kubectl(f"{SYSTEM} scale deployment/kvorum-backup --replicas=0")  # it would slow the rest


def upgrade_with_kubeadm(node):
    before = node.objects()
    (upgrade,) = commands("Upgrade Kubernetes")
    node.follow(upgrade, YES)
    node.wait_for_api()
    assert node.running_image() == IMAGE
    assert node.objects() == before


def let_stock_take_a_turn(node):
    before, manifest = node.objects(), "/etc/kubernetes/manifests/etcd.yaml"
    node.run("kubeadm init phase etcd local --config=kubeadm.yaml")
    node.wait_for("crictl ps --name='^etcd$' -o json | grep userSpecifiedImage | grep -v kvorum")
    node.wait_for_api()
    assert node.objects() == before
    node.run(f"sed --in-place 's|image: .*|image: {IMAGE}|' {manifest}")
    # Until the kubelet has replaced the Pod, the API server is ready on the old one.
    node.wait_for("crictl ps --name='^etcd$' -o json | grep userSpecifiedImage | grep kvorum")
    node.wait_for_api()
    assert node.objects() == before


def migrate_back(node):
    before = node.objects()
    (roll_back,) = commands("Roll back")
    with node.showing_outage():
        node.follow(roll_back, YES)
    assert "kvorum" not in node.running_image()
    assert node.kubeadm_etcd() == {"dataDir": "/var/lib/etcd"}
    assert node.objects() == before
    node.assert_controllers_work(3)
    assert re.search(AGREES, node.run("kvorum doctor"))


def test_from_stock_to_kvorum_and_back(tmp_path):
    with untouched_node(tmp_path) as node:
        try:
            init_on_stock(node)
            migrate_in_six_commands(node)
            start_backups_and_defragment(node)
            replace_the_backups_certificate(node)
            restore_to_a_revision(node)
            upgrade_with_kubeadm(node)
            let_stock_take_a_turn(node)
            migrate_back(node)
        except AssertionError:
            print(node.attempt(f"set +e\n{DIAGNOSIS}").stdout)
            raise
    assert node.outputs.keys() == {one for one in STEPS if not ASSIGNMENT.match(one.command)}
    differing = {
        step.command: output
        for step, output in node.outputs.items()
        if not matches(step.shown, output)
    }
    assert not differing
