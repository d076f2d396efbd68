"""What a new member needs, in states that tests/runbook/test_generated_members.py lacks."""

import pytest

from kvorum.ops.members.access import CLIENT, PEER, Access, probe_access
from kvorum.ops.members.inherit import inherit_tls
from kvorum.ops.members.plan import NewMember
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.status.cluster_status import MemberView
from tests.support.servers import free_port

GUARDED = ["--advertise-client-urls=https://10.0.0.4:2379", "--trusted-ca-file=/ca.crt"]


async def test_unreachable_peer_port_may_require_a_certificate() -> None:
    member = MemberView(1, "m1", (f"https://127.0.0.1:{free_port()}",), (), False)
    access = await probe_access([member], [[]])
    assert access.guarded == {PEER: "m1 may require a peer certificate (that port is unreachable)"}
    assert not access.has_member_host
    assert not (await probe_access([member], [["etcd", "--peer-auto-tls"]])).guarded


@pytest.mark.parametrize(
    ("flag", "other", "missing"),
    [
        ("--listen-client-urls=http://127.0.0.1:2379,https://10.0.0.4:2379", {}, ""),
        ("--listen-client-urls=http://0.0.0.0:2378,https://10.0.0.4:2379", {}, "https://"),
        ("--listen-client-http-urls=http://10.0.0.4:2378", {}, "https://"),
        ("--auto-tls", {}, "--cert-file instead of --auto-tls"),
        ("--config-file=/etcd.yaml", {}, "no --config-file"),
        ("--name=m4", {"client-crl-file": "/ca.crl"}, "--client-crl-file"),
        ("--client-crl-file=/own.crl", {"client-crl-file": "/ca.crl"}, ""),
        ("--client-crl-file=", {"client-crl-file": "/ca.crl"}, "--client-crl-file"),
        ("--client-crl-file=", {}, ""),
        ("--client-cert-auth=false", {"client-cert-auth": ""}, "--client-cert-auth=true"),
        ("--client-cert-auth=false", {}, ""),
    ],
)
def test_flags_that_leave_a_way_in_are_refused(flag, other, missing) -> None:
    access = Access({CLIENT: "m1 requires a client certificate"}, [{}, other], False)
    if missing:
        with pytest.raises(RefusedError) as caught:
            access.check("m4", [*GUARDED, flag], Checks(print))
        assert missing in caught.value.instead
    else:
        access.check("m4", [*GUARDED, flag], Checks(print))


@pytest.mark.parametrize(
    ("advertised", "flags", "is_local"),
    [
        ("http://localhost:2379", [], True),
        ("unix://socket:0", ["--listen-client-urls=http://[::1]:2379"], True),
        ("http://localhost:2379", ["--listen-client-urls=http://0.0.0.0:2379"], False),
        ("http://10.0.0.1:2379", [], False),
    ],
)
async def test_members_that_serve_only_their_own_machine(advertised, flags, is_local) -> None:
    member = MemberView(1, "m1", ("http://10.0.0.1:2380",), (advertised,), False)
    assert (await probe_access([member], [["etcd", *flags]])).is_local == is_local


def test_address_check_is_skipped_only_if_another_member_may_skip_it() -> None:
    skip, ca = "peer-skip-client-san-verification", "peer-trusted-ca-file"
    args = ["--initial-advertise-peer-urls=https://m4:2380", f"--{ca}=/ca.crt", f"--{skip}"]
    for other in ({}, {ca: "/ca.crt", skip: ""}):
        Access({PEER: "guarded"}, [other], False).check("m4", args, Checks(print))
    with pytest.raises(RefusedError, match=f"no --{skip}"):
        Access({PEER: "guarded"}, [{ca: "/ca.crt"}], False).check("m4", args, Checks(print))


def inherited_from(command_lines, given):
    member = MemberView(1, "m1", ("https://m1:2380",), (), False)
    running = [(member, ["etcd", *flags]) for flags in command_lines]
    return inherit_tls(running, NewMember("m4", ("https://m4:2380",)), given)


def test_member_that_requires_tls13_inherits_no_setting_of_tls12() -> None:
    members = [["--cipher-suites=A", "--tls-max-version=TLS1.2"]]
    assert inherited_from(members, {"tls-min-version": "TLS1.3"}) == ({}, [])
    inherited = {"cipher-suites": "A", "tls-max-version": "TLS1.2"}
    assert inherited_from(members, {"tls-min-version": "TLS1.2"}) == (inherited, [])


def test_rule_for_peers_is_inherited_from_any_member_but_never_two() -> None:
    cn, host = "peer-cert-allowed-cn", "peer-cert-allowed-hostname"

    def inherit(*names, given=()):
        return inherited_from([[f"--{name}=a"] for name in names], dict.fromkeys(given, "b"))

    assert inherit("name", host) == ({host: "a"}, [])
    assert inherit(host, given=[cn]) == ({}, [])
    assert inherit(cn, host) == ({}, [cn, host])
