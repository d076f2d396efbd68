"""A CA is replaced: at every moment the old and the new files trust each other."""

import shutil
from collections.abc import Callable
from itertools import count
from pathlib import Path

import pytest

from kvorum.errors import ConfigError
from kvorum.files import durable
from kvorum.tls.authority import Authority, Usage
from kvorum.tls.pem import read_certs
from kvorum.tls.rotation import Rotation
from tests.support.certificates import Pair
from tests.unit.tls.handshakes import handshake

STEPS: tuple[Callable[[Rotation], object], ...] = (
    lambda rotation: rotation.trust(days=10),
    lambda rotation: rotation.renew([]),
    lambda rotation: rotation.finish(),
)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A CA with a server and a client."""
    directory = tmp_path / "pki"
    authority = Authority.create(directory)
    authority.revoke([])
    authority.issue(
        directory / "m1.crt", directory / "m1.key", common_name="m1", hosts=["127.0.0.1"]
    )
    authority.issue(
        directory / "root.crt", directory / "root.key", common_name="root", usage=Usage.CLIENT
    )
    return directory


def meet(server: Path, client: Path) -> None:
    """A server with the files of one folder and a client with those of another."""
    for one, other in ((server, client), (client, server)):
        handshake(
            Pair(one / "m1.crt", one / "m1.key"),
            Pair(other / "root.crt", other / "root.key"),
            server_ca=one / "ca.crt",
            client_ca=other / "ca.crt",
        )


def test_machines_one_step_apart_accept_each_other(directory: Path, tmp_path: Path) -> None:
    old = read_certs(directory / "ca.crt")
    keys = {path.name: path.read_bytes() for path in directory.glob("*.key")}
    rotation = Rotation(directory)
    for number, step in enumerate(STEPS):
        before = tmp_path / str(number)
        shutil.copytree(directory, before)
        step(rotation)
        meet(before, directory)
    (new,) = read_certs(directory / "ca.crt")
    assert new not in old
    assert {path.name for path in directory.glob("*.key")} == keys.keys()
    assert (directory / "m1.key").read_bytes() == keys["m1.key"]
    assert (directory / "ca.key").read_bytes() != keys["ca.key"]


class BrokenOffError(Exception):
    """As if the process ended here."""


class Changes:
    """Breaks off before a change of files, and only once."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.left: int | None = None
        """Changes that are made before it breaks off; None: it does not."""
        for module in ("pem", "authority", "history", "rotation"):
            self._watch(monkeypatch, f"kvorum.tls.{module}.replace_file", durable.replace_file)
        self._watch(monkeypatch, "pathlib.Path.replace", Path.replace)
        self._watch(monkeypatch, "pathlib.Path.unlink", Path.unlink)

    def _watch(
        self, monkeypatch: pytest.MonkeyPatch, name: str, change: Callable[..., object]
    ) -> None:
        def counted(*arguments: object, **options: object) -> object:
            if self.left == 0:
                self.left = None
                raise BrokenOffError
            if self.left is not None:
                self.left -= 1
            return change(*arguments, **options)

        monkeypatch.setattr(name, counted)


@pytest.mark.slow
def test_interrupted_step_can_be_repeated(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    changes = Changes(monkeypatch)
    for number in count():
        work = tmp_path / f"work{number}"
        shutil.copytree(directory, work)
        changes.left = number
        for step in STEPS:
            try:
                step(Rotation(work))
            except BrokenOffError:
                meet(work, work)
                step(Rotation(work))
            meet(work, work)
        assert len(read_certs(work / "ca.crt")) == 1
        assert not list(work.glob("ca-*.key"))
        if changes.left is not None:  # there were no more changes to break off at
            break
    assert number == 11


def test_steps_cannot_be_skipped(directory: Path) -> None:
    rotation = Rotation(directory)
    with pytest.raises(ConfigError, match="first run the step `trust`"):
        rotation.renew([])
    with pytest.raises(ConfigError, match="the first step is `trust`"):
        rotation.finish()
    rotation.trust(days=10)
    rotation.trust(days=10)
    assert len(read_certs(directory / "ca.crt")) == 2
    with pytest.raises(ConfigError, match="first run the step `renew`"):
        rotation.finish()
    assert {path.name for path in rotation.renew([])} == {"m1.crt", "root.crt"}
    assert rotation.renew([]) == []
    with pytest.raises(ConfigError, match="the next step is `finish`"):
        rotation.trust(days=10)


def test_other_trusted_cas_are_kept(directory: Path, tmp_path: Path) -> None:
    other = Authority.create(tmp_path / "other", common_name="other").cert_path.read_bytes()
    with (directory / "ca.crt").open("ab") as file:
        file.write(other)
    for step in STEPS:
        step(Rotation(directory))
    names = [cert.subject.rfc4514_string() for cert in read_certs(directory / "ca.crt")]
    assert sorted(names) == ["CN=etcd-ca", "CN=other"]


def test_revoked_or_foreign_certificate_is_not_reissued(directory: Path, tmp_path: Path) -> None:
    authority = Authority.open(directory)
    authority.revoke([directory / "root.crt"])
    foreign = tmp_path / "foreign.crt"
    Authority.create(tmp_path / "other").issue(foreign, tmp_path / "x.key", common_name="x")
    rotation = Rotation(directory)
    rotation.trust(days=10)
    before = (directory / "m1.crt").read_bytes()
    for path, reason in ((directory / "root.crt", "was revoked"), (foreign, "was not signed by")):
        with pytest.raises(ConfigError, match=reason):
            rotation.renew([path])
    assert (directory / "m1.crt").read_bytes() == before
    assert [path.name for path in rotation.renew([])] == ["m1.crt"]
