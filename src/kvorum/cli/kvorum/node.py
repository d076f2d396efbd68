"""Runs a command on a node whose member is a static Pod, and takes the connection from there."""

import os
import shlex
import sysconfig
from dataclasses import replace
from pathlib import Path
from shutil import which

from kvorum.cli.kvorum.reporting import report_progress
from kvorum.cli.kvorum.runner import CONNECTION_FLAGS, Operation, Work, run_operation
from kvorum.cli.shared.cobra import Context
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.settings import variable_of
from kvorum.client import ConnectDeadlineError
from kvorum.errors import ConfigError
from kvorum.ops.doctor.node import check_copies, check_image_and_data
from kvorum.ops.formats.documents import read_manifest
from kvorum.ops.node import static_pod
from kvorum.ops.status.printed_commands import PrintedCommands


class LocalNode:
    """The local machine, for `doctor` and for a command with --local."""

    def __init__(self, call: Context, manifest: str = "") -> None:
        self._call, self.manifest = call, Path(manifest or static_pod.MANIFEST)
        self._pod = static_pod.StaticPod.read(self.manifest)
        self._has_connection_flag = any(
            name in call.flag_set.changed or os.environ.get(variable_of(name))
            for name in CONNECTION_FLAGS
            if not name.endswith("-timeout")
        )
        self._pod_flags = (
            self._pod.connection() if self._pod and not self._has_connection_flag else {}
        )

    def run(self, work: Work) -> None:
        """Like `run_operation`, with the Pod's connection flags, also in printed commands."""
        commands: PrintedCommands | None = None

        def complete(text: str) -> str:
            return commands.complete(text) if commands and self._pod_flags else text

        async def on_node(operation: Operation) -> None:
            nonlocal commands
            commands = self.commands(operation)
            operation.checks.report_progress = lambda text: report_progress(complete(text))
            try:
                await work(operation)
            except ConnectDeadlineError:  # no member responds: report what on this node may be why
                for finding in (*check_copies(self.manifest), *check_image_and_data(self._pod)):
                    operation.report_progress(f"{finding.text}. {finding.remediation}")
                if not self._has_connection_flag and (problem := _read_problem(self.manifest)):
                    operation.report_progress(problem)
                raise

        for name, value in self._pod_flags.items():
            self._call.flag_set.set(name, value)
        if self._pod_flags:
            flags = shlex.join(f"--{name}={value}" for name, value in self._pod_flags.items())
            report_progress(f"found the cluster in {self.manifest}: {flags}")
        try:
            run_operation(self._call, on_node)
        except CommandError as error:
            raise CommandError(error.code, error.text and complete(error.text)) from None

    def commands(self, operation: Operation) -> PrintedCommands:
        """Return how a printed command reaches the cluster.

        On a node it gets the connection flags from the manifest, and a full path if the program is
        not in PATH. Only `doctor` and --local read the manifest themselves. If other commands did,
        a forgotten --endpoints would point them at the data of Kubernetes.
        """
        programs = ("kvorum", "etcdctl", "etcdutl") if self._pod_flags else ()
        own = (Path(sysconfig.get_path("scripts"), name) for name in programs if not which(name))
        paths = {path.name: str(path) for path in own if path.exists()}
        return replace(operation.commands(), paths=paths)


def _read_problem(manifest: Path) -> str:
    """Return why a manifest is unusable, with advice; empty if it is fine or missing."""
    try:
        read_manifest(manifest)
    except PermissionError:
        return f"{manifest} cannot be read. To find the cluster there, run as root."
    except ConfigError as error:
        return f"{error}. To find the cluster there, correct the file."
    except OSError:
        pass
    return ""
