"""Kvorum and stock members in one cluster whose members speak TLS to each other."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.calls import Calls
from tests.support.certificates import Certificates, Pair
from tests.support.clients import put_quickly, use_every_kind_of_write
from tests.support.cluster import Cluster, is_kvorum, start_cluster
from tests.support.commands import output_of
from tests.support.params import extended
from tests.support.runbook.writer import Writer
from tests.support.servers import free_port
from tests.support.waiting import wait_until

ARRANGEMENTS = [
    extended(("kvorum3.5", "stock3.5", "stock3.5")),
    ("kvorum", "kvorum", "stock3.6"),
    ("kvorum3.4", "stock3.4", "kvorum3.4"),
]
BEHIND = 500
"""Writes after which a Kvorum leader's log does not reach back."""


def peer_flags(certificates: Certificates) -> list[str]:
    """Of a member that lets no other in without a certificate."""
    return certificates.flags(certificates.peer, "peer-")


def write_led_by_each(cluster: Cluster, leaders: Sequence[int]) -> None:
    for leader in leaders:
        cluster.move_leader(leader)
        for target in cluster.targets:
            with Calls(target) as calls:
                use_every_kind_of_write(calls, b"led%d" % leader, 5)
        cluster.wait_equal_hashes()


@pytest.mark.parametrize("kinds", ARRANGEMENTS, ids="+".join)
def test_peer_tls_works_in_mixed_cluster(
    kinds: tuple[str, ...], certificates: Certificates
) -> None:
    ours = list(map(is_kvorum, kinds))
    flags = peer_flags(certificates)
    with start_cluster(kinds, flags=flags, peer_scheme="https") as cluster:
        write_led_by_each(cluster, [ours.index(False), ours.index(True)])
        for index in range(len(kinds)):
            cluster.restart(index)
        cluster.wait_equal_hashes()


@pytest.mark.parametrize("late", ["kvorum3.5", extended("stock3.5")])
def test_peer_tls_carries_snapshots(late: str, certificates: Certificates) -> None:
    flags = [
        *peer_flags(certificates),
        "--snapshot-count=100",
        "--experimental-snapshot-catchup-entries=50",
    ]
    kinds = ("kvorum3.5", "kvorum3.5", late)
    with start_cluster(
        kinds,
        flags=flags[:5],
        flags_of=lambda _, kind: flags[5:] if is_kvorum(kind) else (),
        peer_scheme="https",
    ) as cluster:
        cluster.stop(2)
        put_quickly(cluster.targets[0], b"far", BEHIND)
        cluster.restart(2)
        cluster.wait_equal_hashes()
        wait_until(
            lambda: any(
                "sent database snapshot" in cluster.members[one].log_text() for one in (0, 1)
            )
        )


def test_peer_tls_uses_separate_client_certificate(certificates: Certificates) -> None:
    """The certificate that they listen with is good for servers alone."""
    flags = [
        f"--peer-cert-file={certificates.server.cert}",
        f"--peer-key-file={certificates.server.key}",
        f"--peer-client-cert-file={certificates.client.cert}",
        f"--peer-client-key-file={certificates.client.key}",
        f"--peer-trusted-ca-file={certificates.ca}",
        "--peer-client-cert-auth",
    ]
    with start_cluster(("kvorum", "stock3.6"), flags=flags, peer_scheme="https") as cluster:
        put_quickly(cluster.targets[0], b"k", 1)
        cluster.wait_equal_hashes()


def test_peer_tls_reloads_certificates_and_ca(tmp_path: Path) -> None:
    """One is started anew with them; the others, which run on, let it in and go to it."""
    first, second = Certificates(tmp_path / "first"), Certificates(tmp_path / "second")
    used, trusted = Pair(tmp_path / "used.crt", tmp_path / "used.key"), tmp_path / "trusted.crt"

    def use(issuer: Certificates, *cas: Certificates) -> None:
        trusted.write_bytes(b"".join(one.ca.read_bytes() for one in cas))
        for source, target in zip(issuer.peer, used, strict=True):
            target.write_bytes(source.read_bytes())

    use(first, first)
    flags = [
        f"--peer-cert-file={used.cert}",
        f"--peer-key-file={used.key}",
        f"--peer-trusted-ca-file={trusted}",
        "--peer-client-cert-auth",
    ]
    with start_cluster(flags=flags, peer_scheme="https") as cluster:
        use(first, first, second)
        use(second, first, second)
        use(second, second)
        for index in range(2):
            cluster.restart(index)
        with Calls(cluster.targets[0]) as calls:
            use_every_kind_of_write(calls, b"k", 5)
        cluster.wait_equal_hashes()


@pytest.mark.parametrize(
    "kinds", [extended(("kvorum",) * 3), ("kvorum3.5", "stock3.5", "kvorum3.5")]
)
def test_peer_tls_is_enabled_by_rolling_restart(
    kinds: tuple[str, ...], certificates: Certificates
) -> None:
    """Each first listens on both; then the others are told the new URL; then the old one goes."""
    with start_cluster(kinds) as cluster, Writer(cluster.endpoints) as writer:
        secure = [f"https://127.0.0.1:{free_port()}" for _ in kinds]
        for index, member in enumerate(cluster.members):
            both = f"--listen-peer-urls={member.peer_url},{secure[index]}"
            member.extra_flags += [*peer_flags(certificates), both]
            cluster.restart(index)
        endpoints = f"--endpoints={','.join(cluster.targets)}"
        for index, url in enumerate(secure):
            own = f"{cluster.status(index).header.member_id:x}"
            output_of(endpoints, "member", "update", own, f"--peer-urls={url}")
        for index, member in enumerate(cluster.members):
            member.extra_flags.append(f"--listen-peer-urls={secure[index]}")
            cluster.restart(index)
        cluster.wait_equal_hashes()
        writer.close()
        assert writer.acknowledged
        assert not writer.missing(cluster.targets[0])
