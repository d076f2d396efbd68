"""A member with mTLS, and ECDSA keys."""

from contextlib import closing
from datetime import UTC, datetime
from functools import cache
from pathlib import Path

import grpc
from cryptography.hazmat.primitives.serialization import Encoding

from bench.secured import certificates, secured
from bench.survey.calls import Calls, prefix
from bench.survey.cell import cell, table
from bench.survey.data import binary, digest, digest_events
from bench.survey.shapes import pairs
from kvorum.tls.issuer import Signer
from kvorum.tls.pem import read_key


@cache
def secure(side):
    """Return a member, and a function that makes a new connection to it."""
    tls = side.stack.enter_context(secured())
    member = side.member(*tls.server_flags, client_schemes=tls.schemes)
    ca, cert, key = (Path(path).read_bytes() for _, path in tls.client_flags)
    credentials = grpc.ssl_channel_credentials(ca, key, cert)
    return member, lambda: closing(Calls(member.server.target, credentials))


def handshakes(connect, count):
    for _ in range(count):
        with connect() as calls:
            response = calls.Range(key=b"absent")
    return [response.count]


def puts_and_gets(connect, count):
    with connect() as calls:
        entries = list(pairs("deep", count))
        calls.many("Put", ({"key": key, "value": value} for key, value in entries))
        responses = calls.many("Range", ({"key": key} for key, _ in entries))
    return digest([response.kvs[0].value for response in responses])


def large_values(connect, size_bytes):
    with connect() as calls:
        calls.Put(key=b"large", value=binary(0, size_bytes))
        return [digest(calls.Range(key=b"large").kvs[0].value) for _ in range(30)]


def watches(connect, count):
    with connect() as calls, calls.watch(*[prefix(b"/binary/")] * 5) as take:
        calls.fill(pairs("binary", count))
        return digest_events(take(5 * count))


@table({"tls/handshakes": ("N connections with one get each", handshakes)}, size=20)
@table({"tls/puts-and-gets": ("N puts and N gets, 50 at a time", puts_and_gets)}, size=200)
@table({"tls/large-values": ("a put and 30 gets of N bytes", large_values)}, size=100_000)
@table({"tls/watches": ("N binary keys, written under 5 watches", watches)}, size=1000)
def over_tls(work, side, size):
    member, connect = secure(side)
    with side.cpu(member):
        return work(connect, size)


@cell("tls/handshakes-crl", "50 connections under a CRL of N certificates", rounds=1, size=1000)
def under_crl(side, count):
    with certificates(with_rsa=False) as made:
        signer = Signer(made.authority.cert, read_key(made.ca.with_name("ca.key")))
        revoked = dict.fromkeys(range(1, count + 1), datetime.now(UTC))
        (crl := made.folder / "crl").write_bytes(
            signer.sign_crl(revoked).public_bytes(Encoding.DER)
        )
        files = made.ca, made.client.key, made.client.cert
        credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in files))
        flags = *made.flags(made.server), f"--client-crl-file={crl}"
        with side.member(*flags, client_schemes=("http", "https")) as member, side.cpu(member):
            return handshakes(lambda: closing(Calls(member.server.target, credentials)), 50)
