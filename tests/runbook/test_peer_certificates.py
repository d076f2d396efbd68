"""Peer certificates that stock starts with: Kvorum starts too, and the operations still tell."""

from pathlib import Path

import pytest

from tests.runbook.test_migrate_command import migrate
from tests.support.certificates import Certificates
from tests.support.cluster import start_cluster
from tests.support.ops_cli import DONE, REFUSED, kvorum
from tests.support.runbook.endpoints import at

FAST = ("--heartbeat-interval=30", "--election-timeout=300")
WARNING = "other members may reject the peer certificate"


def test_members_with_a_ca_each_serve_beside_stock(tmp_path: Path) -> None:
    """Each trusts only the CAs of the other two."""
    issuers = [Certificates(tmp_path / str(index)) for index in range(3)]

    def flags_of(index: int, _: str) -> list[str]:
        own, others = issuers[index], tmp_path / f"others-{index}.crt"
        others.write_text("".join(one.ca.read_text() for one in issuers if one is not own))
        return [*FAST, *own.flags(own.peer, "peer-"), f"--peer-trusted-ca-file={others}"]

    kinds = ["kvorum", "kvorum", "stock3.6"]
    with start_cluster(kinds, flags_of=flags_of, peer_scheme="https") as cluster:
        cluster.wait_log(0, WARNING)
        done = kvorum(*migrate(cluster, "--dry-run"))
        assert done.returncode == DONE, done.stderr


@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
def test_only_member_serves_with_expired_certificate(tmp_path: Path, kind: str) -> None:
    certificates = Certificates(tmp_path)
    flags = [*FAST, *certificates.flags(certificates.expired, "peer-")]
    with start_cluster([kind], flags=flags, peer_scheme="https") as cluster:
        if kind == "kvorum":
            cluster.wait_log(0, WARNING)
            done = kvorum("doctor", at(cluster))
            assert done.returncode != DONE
            assert "the peer certificate of m1" in done.stdout
            assert "Renew it" in done.stdout
        else:
            done = kvorum(*migrate(cluster, "--dry-run"))
            assert done.returncode == DONE, done.stderr


def test_migrate_refuses_expired_certificate_that_other_members_rely_on(tmp_path: Path) -> None:
    """Only the open connections hold such a cluster together, and a restart closes them."""
    certificates = Certificates(tmp_path)
    pair = certificates.peer
    flags = [*FAST, *certificates.flags(pair, "peer-")]
    with start_cluster(["stock3.6"] * 2, flags=flags, peer_scheme="https") as cluster:
        for expired, current in zip(certificates.expired, pair, strict=True):
            expired.replace(current)
        done = kvorum(*migrate(cluster, "--dry-run"))
        assert done.returncode == REFUSED, done.stderr
        assert f"{pair.cert}: it expired on" in done.stderr
