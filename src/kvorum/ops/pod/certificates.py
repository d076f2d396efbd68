"""The chart's own certificates. They are made at run time, so that rendering is repeatable.

NAME-ca        Secret: the CA, and its history of certificates and revocations
NAME-member    Secret: the members' pair, and the CRL that they load
NAME-client    Secret: root's pair
NAME-revoke    ConfigMap, optional: certificates that the operator wants revoked

Every run issues new keys, so no certificate in the ConfigMap is one of the current pairs.
"""

import json
import time
from base64 import b64decode, b64encode
from collections.abc import Collection, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from kvorum.client import TlsOptions
from kvorum.errors import ConfigError
from kvorum.ops.operation.errors import OperationError, ProgressCallback
from kvorum.ops.pod import kubernetes
from kvorum.ops.pod.crl import HAS_CRL
from kvorum.ops.pod.release import read_replicas
from kvorum.ops.status.http_probes import presented_certificate
from kvorum.runtime.clock import monotonic_s
from kvorum.tls.authority import Authority, Usage
from kvorum.tls.der import Cert
from kvorum.tls.history import History
from kvorum.tls.pem import read_chain

REPLACEMENT_S_MAX: Final = 600.0
"""A kubelet updates a mounted Secret within two minutes."""
POLL_INTERVAL_S: Final = 2.0
KEPT_AFTER_EXPIRY: Final = timedelta(days=365)
"""How long the history has an expired certificate. A Secret holds only 1 MiB."""
_HISTORY: Final = "issued.json"


class _Secret:
    """A write fails if another Job has changed the Secret since this one has read it."""

    def __init__(self, name: str) -> None:
        stored = kubernetes.read(f"secrets/{name}")
        self._name = name
        self._version: str = stored.get("metadata", {}).get("resourceVersion", "")
        self.exists = bool(stored)
        self.files = {key: b64decode(text) for key, text in stored.get("data", {}).items()}

    def write(self, files: Mapping[str, bytes]) -> None:
        data = {key: b64encode(content).decode() for key, content in files.items()}
        self._version = kubernetes.write("Secret", self._name, self._version, data)
        self.files |= files


class _Secrets:
    """A release's Secrets, unpacked into the directory of a CA."""

    def __init__(self, name: str, work: Path) -> None:
        self._work, self._history = work, History(work)
        # The pairs come first: a Job that has read an outdated CA then cannot write them.
        self._pairs = {role: _Secret(f"{name}-{role}") for role in ("member", "client")}
        self._ca = _Secret(f"{name}-ca")
        if self._ca.exists:
            self._unpack()
        elif self._pairs["member"].exists:  # nobody would trust a new CA
            raise OperationError(
                f"restore the Secret {name}-ca, or delete {name}-member for a new CA"
            )
        else:
            Authority.create(work, common_name=f"{name}-ca")
            self._ca.write(self._read("ca.crt", "ca.key"))
        self.authority = Authority.open(work)

    def _unpack(self) -> None:
        files = {file: self._ca.files.get(file, b"") for file in ("ca.crt", "ca.key")}
        for role, secret in self._pairs.items():
            if cert := secret.files.get("tls.crt"):  # the history of an earlier release lacks it
                files[f"{role}.crt"] = cert
        if crl := self._pairs["member"].files.get("ca.crl"):  # the CA may be from a backup
            files["deployed.crl"] = crl
        for file, content in files.items():
            (self._work / file).write_bytes(content)
        self._history.directory.mkdir()
        for file, text in json.loads(self._ca.files.get(_HISTORY, b"{}")).items():
            (self._history.directory / Path(file).name).write_text(text)

    def store_pairs(self) -> None:
        """Store the history first, so that a crash leaves no pair in use that it lacks."""
        self._store_history()
        for role, secret in self._pairs.items():
            files = self._read("ca.crt") | {
                f"tls.{end}": (self._work / f"{role}.{end}").read_bytes() for end in ("crt", "key")
            }
            if role == "member":
                files |= self._read("ca.crl") | {"tls.crt": HAS_CRL + files["tls.crt"]}
            secret.write(files)

    def store_crl(self) -> None:
        self._store_history()
        self._pairs["member"].write(self._read("ca.crl"))

    def _store_history(self) -> None:
        oldest = datetime.now(UTC) - KEPT_AFTER_EXPIRY
        copies = [one for one in self._history.copies() if one.cert.not_valid_after_utc > oldest]
        paths = [*(one.path for one in copies), *self._history.crl_paths()]
        texts = {path.name: path.read_text() for path in paths}
        self._ca.write({_HISTORY: json.dumps(texts).encode()})

    def _read(self, *files: str) -> dict[str, bytes]:
        return {file: (self._work / file).read_bytes() for file in files}


def issue_secrets(name: str, hosts: list[str], work: Path, report: ProgressCallback) -> None:
    """Create a release's CA unless it has one, issue both pairs, and revoke what is asked for.

    `name` is the StatefulSet's. `hosts` are the members' names; the first is `*.DOMAIN`, where a
    Pod's name replaces the star. `work` must be an empty, private directory.

    Raises:
        ConfigError, OperationError, OSError
    """
    secrets = _Secrets(name, work)
    authority = secrets.authority
    leaves = (("member", name, hosts, Usage.PEER), ("client", "root", (), Usage.CLIENT))
    for role, common_name, names, usage in leaves:
        cert, key = work / f"{role}.crt", work / f"{role}.key"
        authority.issue(cert, key, common_name=common_name, hosts=names, usage=usage)
    authority.revoke([])  # writes the CRL, which the members need even if it is empty
    secrets.store_pairs()  # a mistake in the ConfigMap must not let them expire

    requests = _read_requests(f"{name}-revoke", work / "revoke", authority)
    of_members = [path for path in requests if read_chain(path)[0].dns_names]
    # A client's leak does not wait for the members.
    for paths in ([path for path in requests if path not in of_members], of_members):
        before = authority.revocations()
        revoked = {cert.serial_number: cert for cert in authority.revoke(paths).revoked}
        if not (added := revoked.keys() - before):
            continue
        if paths is of_members:
            tls = TlsOptions(cert_file=work / "member.crt", key_file=work / "member.key")
            _wait_until_replaced(name, hosts[0], revoked, tls, report)
        secrets.store_crl()
        for serial in added:
            report(f"revoked {serial:x}, {revoked[serial].subject.rfc4514_string()}")


def _read_requests(config_map: str, directory: Path, authority: Authority) -> list[Path]:
    """Return a file for each entry of the ConfigMap."""
    stored = kubernetes.read(f"configmaps/{config_map}")
    files = {key: text.encode() for key, text in stored.get("data", {}).items()}
    files |= {key: b64decode(text) for key, text in stored.get("binaryData", {}).items()}
    if stored and not files:
        raise OperationError(f"the ConfigMap {config_map} has no certificate to revoke")
    directory.mkdir()
    for key, content in files.items():
        (directory / key).write_bytes(content)
        try:
            authority.read_own(directory / key)
            if len(read_chain(directory / key)) > 1:
                raise ConfigError("give each certificate an entry of its own")
        except ConfigError as error:
            reason = str(error).removeprefix(f"{directory / key}: ")
            reason = reason.replace(str(authority.cert_path), "the release's CA")
            raise OperationError(f"{key} in the ConfigMap {config_map}: {reason}") from None
    return [directory / key for key in files]


def _wait_until_replaced(
    name: str, wildcard: str, revoked: Collection[int], tls: TlsOptions, report: ProgressCallback
) -> None:
    """Wait until a majority of the members presents another certificate, and none a revoked one.

    A member that cannot be reached gets its new pair together with the CRL: they share a Secret.
    """
    until_s, reported = monotonic_s() + REPLACEMENT_S_MAX, ""
    while True:
        pods = [f"{name}-{ordinal}" for ordinal in range(read_replicas(name) or 0)]
        urls = {pod: f"https://{wildcard.replace('*', pod)}:2379" for pod in pods}
        certs = {pod: presented_certificate(url, tls, verify=False) for pod, url in urls.items()}
        if not (obstacle := _find_obstacle(certs, revoked)):
            return
        if monotonic_s() >= until_s:
            raise OperationError(f"the members' certificate was not revoked: {obstacle}")
        if obstacle != reported:
            report(f"waiting to revoke the members' certificate: {(reported := obstacle)}")
        time.sleep(POLL_INTERVAL_S)


def _find_obstacle(certs: Mapping[str, Cert | str], revoked: Collection[int]) -> str:
    """Return why to wait, or "". `certs` has each Pod's certificate, or why that is unknown."""
    serials = {pod: cert.serial for pod, cert in certs.items() if isinstance(cert, Cert)}
    if using := [pod for pod, serial in serials.items() if serial in revoked]:
        return f"it is still used by {', '.join(using)}"
    unknown = [f"{pod} ({reason})" for pod, reason in certs.items() if pod not in serials]
    return f"cannot reach {', '.join(unknown)}" if unknown and len(unknown) >= len(serials) else ""
