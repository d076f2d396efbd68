"""Kvorum takes the JWT keys that stock takes, and gives the same verdict on generated tokens."""

import json
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import jwt
import pytest

from kvorum.auth.options import METHODS
from kvorum.proto import rpc_pb2 as rpc
from kvorum.runtime.clock import unix_ms
from tests.interop.test_auth_fixes import STATUS, put
from tests.support.auth.key_files import write_keys
from tests.support.interop.auth_matrix import BAD_TOKEN, PASSWORD, secured, step
from tests.support.params import extended
from tests.support.seeds import seeds

TOKENS_PER_SEED = 200
ODD_VALUES = ("null", "true", '"7"', '""', "[]", '["etcd"]', "{}", "1e999", "NaN")
"""As JSON texts, like all values here, so that Go and Python each parse them."""


def encoded(text: bytes) -> bytes:
    return urlsafe_b64encode(text).rstrip(b"=")


def token_texts(random: Random, method: str, revision: int) -> Iterator[tuple[str, str]]:
    """Yield headers and claims: valid ones with up to three changes."""
    now = unix_ms() // 1000
    times = (0, "0.0", "-0", -1, 0.5, now - 600, now + 600, now + 600.5, f"{now + 600}e0", 1e15)
    choices: dict[str, tuple[object, ...]] = {
        **dict.fromkeys(("exp", "nbf", "iat"), (*times, *times, f'"{now + 600}"')),
        **dict.fromkeys(("aud", "sub", "jti", "iss", "Exp"), (1001, '"etcd"', '"\\ud800"')),
        "revision": (f"{revision}.0", f"{revision}.9", f"{revision}e0"),
        "username": ('"\\u0062oth"', '"reader"'),
    }
    headers = ('"typ":7', '"kid":7', '"crit":["x"]', '"b64":false', '"alg":"none"', '"alg":7')
    for _ in range(TOKENS_PER_SEED):
        claims: dict[str, object] = {"username": '"both"', "revision": revision}
        for name in random.sample(sorted(choices), random.randrange(4)):
            claims[name] = random.choice(choices[name] if random.random() < 0.8 else ODD_VALUES)
        if claims["username"] in {'""', '"7"'}:  # no such user: not a matter of the token
            del claims["username"]
        more = f",{random.choice(headers)}" if random.random() < 0.2 else ""
        pairs = ", ".join(f'"{name}":{value}' for name, value in claims.items())
        yield f'{{"alg":"{method}"{more}}}', f"{{{pairs}}}"


def signed(header: str, claims: str, method: str, key: Any) -> str:
    """Sign with PyJWT's algorithms, but none of its rules."""
    message = b".".join(encoded(part.encode()) for part in (header, claims))
    algorithm = jwt.get_algorithm_by_name(method)
    return (message + b"." + encoded(algorithm.sign(message, key))).decode()


def sometimes_damaged(token: str, random: Random) -> str:
    unsigned = token.rpartition(".")[0]
    damaged = (token + "=", token + "==", token + ".", token[:-1], token[:-4], unsigned)
    return random.choice(damaged) if random.random() < 0.1 else token


@pytest.mark.parametrize(
    ("version", "method"),
    [
        ("3.5", "HS256"),
        ("3.6", "ES256"),
        *(extended("3.7", method) for method in METHODS),
    ],
)
def test_jwt_verdicts_equal_stock(version: str, method: str, tmp_path: Path) -> None:
    for seed in seeds(1):
        random = Random(f"{seed} {method}")
        options, key = write_keys(method, tmp_path, random, version)
        flag = f"--auth-token={options}"
        with (
            secured(f"stock{version}", flag) as (_, stock),
            secured(f"kvorum{version}", flag) as (server, ours),
        ):
            for issuer, verifier in ((stock, ours), (ours, stock)):
                assert verifier.answer(put(b"a1"), issuer.token("both")) == "ok"
            revision = stock.answer(STATUS, stock.token("root"))
            assert isinstance(revision, int)
            # First, because the log is sampled after 100 like lines in a second.
            claims = json.dumps({"username": "both", "revision": revision, "exp": 1})
            expired = signed(f'{{"alg":"{method}"}}', claims, method, key)
            assert ours.answer(put(b"a1"), expired) == BAD_TOKEN
            server.wait_log('"error":"token is expired"')
            verdicts, payloads = set(), []
            for header, claims in token_texts(random, method, revision):
                token = sometimes_damaged(signed(header, claims, method, key), random)
                verdict = stock.answer(put(b"a1"), token)
                assert ours.answer(put(b"a1"), token) == verdict, (header, claims, token)
                payloads.append(token.split(".")[1])
                verdicts.add(verdict)
            assert {"ok", BAD_TOKEN} <= verdicts
            server.terminate()  # which flushes the server log
            log = server.log_text()
            assert not [payload for payload in payloads if payload in log]


@pytest.mark.extended
@pytest.mark.parametrize("version", ["3.5", "3.6"])
def test_stock_starts_with_the_generated_key_files(version: str, tmp_path: Path) -> None:
    """tests/unit/auth/test_jwt_token.py requires the same of Kvorum."""
    for seed in seeds(12):
        random = Random(seed)
        method = random.choice([one for one in METHODS if one != "EdDSA" or version != "3.5"])
        flag = f"--auth-token={write_keys(method, tmp_path, random, version)[0]}"
        with secured(f"stock{version}", flag) as (_, stock):
            assert stock.answer(put(b"a1"), stock.token("both")) == "ok"


def test_empty_auth_token_turns_password_logins_off_as_in_stock() -> None:
    request = rpc.AuthenticateRequest(name="root", password=PASSWORD)
    login, answers = step("Auth/Authenticate", request), []
    for kind in ("stock3.6", "kvorum"):
        with secured(kind, "--auth-token=") as (_, target):
            answers.append((target.answer(login), target.answer(put(b"a1"), "abc.1")))
    assert answers[0] == answers[1]
    assert "authentication failed" in str(answers[1])
