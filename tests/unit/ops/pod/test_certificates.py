"""The chart's certificate Job, against an API server in memory. `tests/chart` has a real one."""

from base64 import b64decode

import pytest
from cryptography import x509

from kvorum.errors import ConfigError
from kvorum.files.durable import replace_file
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.pod import certificates, kubernetes
from kvorum.ops.pod.crl import follow_crl
from kvorum.tls.blocks import decode
from kvorum.tls.der import Cert
from kvorum.tls.pem import read_revoked
from tests.support.waiting import wait_until


class Release:
    def __init__(self, monkeypatch, tmp_path_factory):
        self.stored = {"statefulsets/db/scale": {"spec": {"replicas": 3}}}
        self.presented = {}
        """By Pod: a certificate, or why it is unreachable. The others follow the Secret."""
        self._directories = tmp_path_factory
        monkeypatch.setattr(kubernetes, "read", lambda path, _="": self.stored.get(path, {}))
        monkeypatch.setattr(kubernetes, "write", self._write)
        monkeypatch.setattr(certificates, "presented_certificate", self._present)
        monkeypatch.setattr(certificates, "REPLACEMENT_S_MAX", 0.0)

    def _write(self, kind, name, version, data):
        old = self.stored.get(f"secrets/{name}", {"data": {}, "metadata": {"resourceVersion": ""}})
        assert old["metadata"]["resourceVersion"] == version
        metadata = {"resourceVersion": f"{version}+"}
        self.stored[f"secrets/{name}"] = {"data": old["data"] | data, "metadata": metadata}
        return metadata["resourceVersion"]

    def _present(self, url, tls, verify):
        pod = url.removeprefix("https://").removesuffix(".domain:2379")
        return self.presented.get(pod) or parsed(self.file("member"))

    def file(self, role, key="tls.crt"):
        return b64decode(self.stored[f"secrets/db-{role}"]["data"][key])

    def run_job(self, *to_revoke):
        data = {f"{number}.crt": pem.decode() for number, pem in enumerate(to_revoke)}
        self.stored["configmaps/db-revoke"] = {"data": data} if data else {}
        certificates.issue_secrets("db", ["*.domain"], self._directories.mktemp("work"), print)

    def listed(self):
        return {one.serial_number for one in x509.load_der_x509_crl(self.file("member", "ca.crl"))}


def parsed(pem):
    return Cert(next(decode(pem)).content)


@pytest.fixture
def release(monkeypatch, tmp_path_factory):
    release = Release(monkeypatch, tmp_path_factory)
    release.run_job()
    return release


def test_deleted_ca_is_not_replaced_under_the_members(release):
    del release.stored["secrets/db-ca"]
    before = dict(release.stored)
    with pytest.raises(OperationError, match="restore the Secret db-ca, or delete db-member"):
        release.run_job()
    assert release.stored == before

    del release.stored["secrets/db-member"]
    release.run_job()
    assert len({release.file(role, "ca.crt") for role in ("ca", "member", "client")}) == 1


@pytest.mark.parametrize("role", ["client", "member"])
def test_revocation_covers_the_earlier_certificates_for_good(release, role):
    del release.stored["secrets/db-ca"]["data"]["issued.json"]  # as 0.10.0 leaves the Secrets
    del release.stored["secrets/db-member"]["data"]["ca.crl"]
    backup, pems = release.stored["secrets/db-ca"], []
    for _ in range(3):
        pems.append(release.file(role))
        release.run_job()
    assert not release.listed()
    release.run_job(pems[1])
    expected = {parsed(pem).serial for pem in pems[:2]}
    assert release.listed() == expected
    for lose in (
        lambda: release.stored.pop("secrets/db-member"),
        lambda: release.stored.update({"secrets/db-ca": backup}),
    ):
        lose()
        release.run_job()
        assert release.listed() == expected


def test_members_pair_is_revoked_only_once_it_is_replaced(release):
    member, client = release.file("member"), release.file("client")
    for presented, reason in (
        ({"db-2": parsed(member)}, "still used by db-2"),
        ({"db-0": "refused", "db-1": "refused"}, "cannot reach db-0"),
    ):
        release.presented = presented
        with pytest.raises(OperationError, match=reason):
            release.run_job(member, client)
        assert release.listed() == {parsed(client).serial}
        release.run_job()
        assert release.listed() == {parsed(client).serial}
    release.presented = {"db-0": "refused"}
    release.run_job(member)
    assert release.listed() == {parsed(client).serial, parsed(member).serial}


def test_invalid_entry_revokes_nothing_but_the_pairs_are_renewed(release):
    for entry in (b"", release.file("ca", "ca.crt"), release.file("client") * 2):
        client = release.file("client")
        with pytest.raises(OperationError, match=r"1\.crt in the ConfigMap db-revoke: "):
            release.run_job(client, entry)
        assert (release.listed(), release.file("client") == client) == (set(), False)


def test_member_starts_before_the_first_list_and_then_follows_it(release, tmp_path):
    crl, client = tmp_path / "ca.crl", release.file("client")
    (tmp_path / "tls.crt").write_bytes(client)  # plain PEM, as 0.10.0 wrote it
    with follow_crl(crl) as loaded:
        assert read_revoked([loaded]) == {}
        release.run_job(client)
        replace_file(crl, release.file("member", "ca.crl"))
        wait_until(lambda: parsed(client).serial in read_revoked([loaded]))
        crl.unlink()
        with pytest.raises(ConfigError):
            read_revoked([loaded])


def test_lost_list_gets_no_empty_stand_in(release, tmp_path):
    (tmp_path / "tls.crt").write_bytes(release.file("member"))
    with follow_crl(tmp_path / "ca.crl") as loaded:
        assert loaded == tmp_path / "ca.crl"
