"""Trust that a changed file takes away is gone at once, whatever the state of the other files."""

import ssl
from codecs import BOM_UTF8
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from kvorum.config.config import Config
from kvorum.embed.tls import Security
from kvorum.errors import ConfigError
from kvorum.files.durable import replace_file
from kvorum.logs.logger import NO_LOG
from kvorum.tls import reload
from kvorum.tls.blocks import read_private_key
from kvorum.tls.contexts import TlsClient, TlsServer
from kvorum.tls.issuer import Signer
from kvorum.tls.pem import read_certs, read_crl, read_key
from kvorum.tls.reload import Reloaded
from tests.support.certificates import Certificates, Pair
from tests.support.rounds import rounds
from tests.support.seeds import seeds
from tests.unit.tls import hostile
from tests.unit.tls.test_contexts import info
from tests.unit.tls.test_contexts_chains import (
    INTERMEDIATE,
    LEAF,
    ROOT,
    Identity,
    client_context,
    connect,
    write,
)
from tests.unit.tls.test_session_limits import meet, remote_context


def point(link: Path, target: Path) -> None:
    (new := link.with_name("new link")).symlink_to(target)
    new.replace(link)


def test_rollback_of_a_link_is_seen_while_the_new_file_has_not_settled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    link, old, new = (tmp_path / name for name in ("link", "old", "new"))
    for path in (old, new):
        path.write_text(path.name)
    point(link, old)
    value = Reloaded([str(link)], link.read_text, NO_LOG)
    for target, settled_ms in ((old, -1), (new, 10**9), (old, -1)):
        monkeypatch.setattr(reload, "SETTLED_MS", settled_ms)
        point(link, target)
        assert value.now() == target.name


@rounds(1, 4)
def test_verdicts_follow_the_files_through_random_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    """The model: a peer gets in if the CA file has its CA, and the CRL is whole and lacks it."""
    first = Certificates(tmp_path)
    authorities = {"a": first, "b": first.other}
    cas = {name: authority.ca.read_bytes() for name, authority in authorities.items()}
    crl, revoking = first.crl().read_bytes(), first.crl(first.peer).read_bytes()
    contents = {
        "ca": {**cas, "ab": cas["a"] + cas["b"], "empty": b"", "cut": cas["a"][:-40]},
        "crl": {"ab": crl, "b": revoking, "empty": b"", "cut": revoking[:-40]},
        "key": {"own": first.server.key.read_bytes(), "other": first.peer.key.read_bytes()},
    }
    for file, variants in contents.items():
        for variant, content in variants.items():
            (tmp_path / f"{file}-{variant}").write_bytes(content)
    links = {file: tmp_path / f"current-{file}" for file in contents}
    settings = info(Pair(first.server.cert, links["key"]), links["ca"], crl_file=str(links["crl"]))
    remotes = {
        name: ([read_certs(ca.peer.cert)[0].public_bytes(Encoding.DER)], read_key(ca.peer.key))
        for name, ca in authorities.items()
    }
    for seed in seeds(count):
        rng, state = Random(seed), {"ca": "ab", "crl": "ab", "key": "own"}
        for file, variant in state.items():
            point(links[file], tmp_path / f"{file}-{variant}")
        sides = TlsServer(settings, NO_LOG), TlsClient(settings, NO_LOG)
        for _ in range(50):
            monkeypatch.setattr(reload, "SETTLED_MS", rng.choice((-1, 10**9)))
            file = rng.choice(list(contents))
            state[file] = rng.choice([*contents[file], *list(contents[file])[:2], "missing"])
            point(links[file], tmp_path / f"{file}-{state[file]}")
            side, name = rng.choice(sides), rng.choice("ab")
            chain, key = remotes[name]
            ours = meet(side, remote_context(chain, rng.choice(("TLS1.2", "TLS1.3")), key))
            is_trusted = state["ca"] in {name, "ab"} and state["crl"] in {name, "ab"}
            assert (ours.error is None) == is_trusted, (state, name)
            fails = {file: state[file] not in {"a", "b", "ab", "own"} for file in state}
            assert [failed for _, failed in side.reload_states()] == [
                fails["key"] or fails["ca"],
                fails["ca"],
                fails["crl"],
            ]


def test_session_is_not_resumed_after_its_ca_is_removed_beside_a_bad_key(tmp_path: Path) -> None:
    own = Certificates(tmp_path)
    (cas := tmp_path / "cas").write_bytes(own.ca.read_bytes() + own.other.ca.read_bytes())
    server = TlsServer(info(own.server, cas), NO_LOG)
    kept, removed = (client_context(ca.client, own.ca) for ca in (own, own.other))
    sessions = [connect(server, context)[0].session for context in (kept, removed)]
    replace_file(own.server.key, b"damaged")
    replace_file(cas, own.ca.read_bytes())
    connect(server, kept, sessions[0])
    with pytest.raises(PermissionError, match="signed by"):
        connect(server, removed, sessions[1])


def test_crl_bundle_with_a_damaged_header_or_footer_is_invalid(tmp_path: Path) -> None:
    path = Certificates(tmp_path).crl()
    crl = path.read_bytes()
    for position in (*range(25), *range(len(crl) - 23, len(crl) - 1)):
        damaged = crl[:position] + b"?" + crl[position + 1 :]
        for bundle in (damaged + crl, crl + damaged, crl + b"-----BEGIN X5"):
            path.write_bytes(bundle)
            with pytest.raises(ConfigError):
                read_crl(path)


def test_pem_files_with_a_bom_lose_no_block(tmp_path: Path) -> None:
    own = Certificates(tmp_path)
    crl = own.crl(own.client)
    for path, read in ((own.ca, read_certs), (crl, read_crl), (own.server.key, read_private_key)):
        content = path.read_bytes()
        path.write_bytes(content * 2)
        expected = read(path)
        path.write_bytes((BOM_UTF8 + content) * 2)
        assert read(path) == expected


def test_failed_reload_has_a_metric_until_the_file_is_valid_again(tmp_path: Path) -> None:
    own, urls = Certificates(tmp_path), ("https://127.0.0.1:2379",)
    crl, (cert, key) = own.crl(), map(str, own.server)
    config = Config(
        listen_client_urls=urls,
        advertise_client_urls=urls,
        cert_file=cert,
        key_file=key,
        trusted_ca_file=str(own.ca),
        client_crl_file=str(crl),
    )
    security = Security(config, NO_LOG)
    for content, failed in ((b"damaged", 1), (crl.read_bytes(), 0)):
        replace_file(crl, content)
        expected = {(cert,): 0, (str(own.ca),): 0, (str(crl),): failed}
        assert security.values()["kvorum_tls_reload_failed"] == expected


@pytest.mark.parametrize("has_key", [False, True])
def test_rejected_chain_with_the_same_leaf_does_not_break_resumption(
    tmp_path: Path, has_key: bool
) -> None:
    chain = [LEAF.certificate(INTERMEDIATE), INTERMEDIATE.certificate(ROOT)]
    revoked = Identity("revoked").certificate(ROOT)
    pair, ca = write(tmp_path, chain, [ROOT.certificate(ROOT)])
    crl = Signer(read_certs(ca)[0], ROOT.key).sign_crl({revoked.serial_number: datetime.now(UTC)})
    (crl_file := tmp_path / "crl").write_bytes(crl.public_bytes(Encoding.PEM))
    server = TlsServer(replace(info(pair, ca), crl_file=str(crl_file)), NO_LOG)
    context: ssl.SSLContext = client_context(pair, ca)
    session = connect(server, context)[0].session

    longer = [cert.public_bytes(Encoding.DER) for cert in (*chain, revoked)]
    if has_key:
        assert "revoked" in str(meet(server, remote_context(longer, "TLS1.2", LEAF.key)).error)
    else:
        replay = server.session()
        with suppress(OSError):
            for byte in hostile.without_key(longer):
                replay.handshake(bytes([byte]))
    assert connect(server, context, session)[0].session_reused
