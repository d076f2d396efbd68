"""The interactive checklist for restoring the etcd of a Kubernetes cluster.

Source: kubernetes.io, "Operating etcd clusters for Kubernetes", "Restoring an etcd cluster".
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvorum.cli.shared.stdio import stdin, write_error
from kvorum.ops.operation.errors import OperationError

_RESTORE: Final = (
    "This command creates the data directories, at a revision that no client has seen."
)
STEPS: Final = (
    "Stop ALL API servers (kubeadm: move kube-apiserver.yaml out of /etc/kubernetes/manifests).",
    "Stop all etcd members.",
    _RESTORE,
    "On every machine, move the old data directory away and put that member's new one in its "
    "place.",
    "Start all members. `kvorum doctor` with all endpoints must report no problem.",
    "Start the API servers.",
    "Restart the schedulers, the controller managers and the kubelets.",
)
_GO_BACK: Final = (
    "The old data directories are unchanged. To go on with them, start the members, and then the"
    " API servers."
)
LINES: Final = tuple(f"{number}/{len(STEPS)} {step}" for number, step in enumerate(STEPS, 1))


@contextmanager
def prompt_steps() -> Iterator[None]:
    """Prompt for each step; the body of the `with` block is the restore step.

    Raises:
        OperationError: stdin ended before a step was confirmed.
    """
    for index, line in enumerate(LINES):
        write_error(f"{line}\n")
        if STEPS[index] == _RESTORE:
            try:
                yield
            except BaseException:
                write_error(f"{_GO_BACK}\n")
                raise
            continue
        write_error("    Press Enter when that is done.\n")
        confirmed = b""
        try:
            confirmed = stdin().readline()
        finally:  # also after Ctrl-C
            if not confirmed:
                write_error("\n".join(["Remaining steps:", *LINES[index:], ""]))
        if not confirmed:
            raise OperationError(f"step {index + 1} was not confirmed")
