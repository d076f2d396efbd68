"""The preflight of the way back names exactly the files and flags that stock etcd fails on."""

import subprocess
from pathlib import Path
from random import Random

import pytest

from kvorum.auth.options import METHODS
from kvorum.config.retired import flags_of
from kvorum.ops.upgrade.stock_files import find_unreadable
from kvorum.proto.flag_versions import lacks_flag
from kvorum.proto.versions import parse_version
from tests.interop.settings import of_stock, own_urls
from tests.interop.test_versioned_flags import run_stock
from tests.support.auth.key_files import write_keys
from tests.support.params import extended
from tests.support.seeds import seeds
from tests.support.servers import free_port

RECIPES = {
    "rsa": "genrsa",
    "rsa.crt": "req -x509 -key rsa -subj /CN=a",
    "rsa.pkcs1": "rsa -in rsa -RSAPublicKey_out",
    "pss": "genpkey -algorithm RSA-PSS",
    "pss.pub": "pkey -in pss -pubout",
    "curve": "ecparam -name prime256v1",
    "ec": "ecparam -name prime256v1 -genkey -noout",
    "ec.crt": "req -x509 -key ec -subj /CN=a",
    "ec.compressed": "ec -in ec -pubout -conv_form compressed",
    "ec.explicit": "ec -in ec -param_enc explicit",
    "ed": "genpkey -algorithm ed25519",
    "ed.crt": "req -x509 -key ed -subj /CN=a",
    "crl.pem": "ca -config ca.cnf -gencrl -crldays 9 -keyfile ec -cert ec.crt",
    "crl.v1": "crl -in crl.pem -outform DER",
    "crl.numbered": "ca -config ca.cnf -name numbered -gencrl -crldays 9 -keyfile ec -cert ec.crt",
    "crl.v2": "crl -in crl.numbered -outform DER",
}
CA_CONFIG = """[ca]
default_ca=plain
[plain]
database=index
default_md=sha256
[numbered]
database=index
default_md=sha256
crlnumber=number
"""
CASES = [
    # The flag or JWT option, the parts of its file, and what the preflight says at 3.6
    ("RS256,priv-key", "rsa rsa.crt", ""),
    ("RS256,priv-key", "rsa.crt rsa", "CERTIFICATE before the key"),
    ("RS256,priv-key", "bom rsa", "byte order mark"),
    ("PS256,priv-key", "pss", "RSA-PSS"),
    ("ES256,priv-key", "curve ec", "EC PARAMETERS before the key"),
    ("ES256,priv-key", "ec.explicit", "does not name its curve"),
    ("RS256,pub-key", "rsa.crt rsa", ""),
    ("RS256,pub-key", "rsa.pkcs1", ""),
    ("RS256,pub-key", "rsa rsa.crt", "not a plain public key"),
    ("PS256,pub-key", "pss.pub", "not a plain public key"),
    ("ES256,pub-key", "ec.compressed", "not a plain public key"),
    ("EdDSA,pub-key", "ed.crt", "not a plain public key"),
    ("cert-file", "ec ec.crt", ""),
    ("cert-file", "bom ec.crt", "byte order mark"),
    ("key-file", "ec.crt curve ec", ""),
    ("key-file", "ec.explicit", "does not name its curve"),
    ("trusted-ca-file", "rsa.crt ec.crt", ""),
    ("trusted-ca-file", "ec.crt ec", "EC PRIVATE KEY that is not a certificate"),
]


@pytest.fixture(scope="module")
def parts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("parts")
    for name, text in {"bom": "\ufeff", "ca.cnf": CA_CONFIG, "index": "", "number": "01"}.items():
        (folder / name).write_text(text, encoding="utf-8")
    for name, recipe in RECIPES.items():
        command = ["openssl", *recipe.split(), "-out", name]
        subprocess.run(command, cwd=folder, check=True, capture_output=True)
    return folder


def settings_with(option: str, names: str, parts: Path, path: Path) -> dict[str, str]:
    path.write_bytes(b"".join((parts / name).read_bytes() for name in names.split()))
    if "," in option:
        return {"auth-token": f"jwt,sign-method={option}={path}"}
    return {"cert-file": str(parts / "ec.crt"), "key-file": str(parts / "ec"), option: str(path)}


def problems_of(settings: dict[str, str], version: str) -> str:
    return "; ".join(find_unreadable(settings, parse_version(version), Path))


@pytest.mark.parametrize(
    ("option", "names", "text"),
    [
        *CASES,
        ("client-crl-file", "crl.numbered", "is not DER"),
        ("peer-crl-file", "crl.v1", "version 1"),
        ("peer-crl-file", "crl.v2", ""),
    ],
)
def test_file_of_kvorum_only_is_named(option, names, text, parts, tmp_path):
    problems = problems_of(settings_with(option, names, parts, tmp_path / "file"), "3.6")
    assert text in problems if text else not problems


def test_equals_sign_in_a_jwt_path_is_named(parts, tmp_path):
    settings = settings_with("HS256,priv-key", "number", parts, tmp_path / "env=prod")
    assert "equals sign" in problems_of(settings, "3.6")


@pytest.mark.parametrize("version", ["3.5", "3.6"])
def test_jwt_keys_that_stock_reads_pass(version, tmp_path):
    for seed in seeds(3):
        for method in METHODS.keys() - {"EdDSA"} if version == "3.5" else METHODS:
            token, _ = write_keys(method, tmp_path, Random(f"{seed}{method}"), version)
            assert not problems_of({"auth-token": token}, version), (seed, method)


@pytest.mark.extended
@pytest.mark.parametrize("version", ["3.5", "3.6"])
@pytest.mark.parametrize(("option", "names"), [case[:2] for case in CASES])
def test_named_files_are_those_that_stop_stock(version, option, names, parts, tmp_path):
    settings = settings_with(option, names, parts, tmp_path / "file")
    url = f"https://127.0.0.1:{free_port()}"
    # A peer listener loads its files before the member says that it serves.
    peers = {f"peer-{name}": path for name, path in settings.items() if name != "auth-token"}
    urls = {"listen-peer-urls": url, "initial-advertise-peer-urls": url} if peers else {}
    flags = own_urls() | urls | (peers or settings)
    stock = of_stock(version, [f"--{name}={value}" for name, value in flags.items()])
    assert bool(stock.refusal) == bool(problems_of(peers or settings, version)), stock.refusal


@pytest.mark.parametrize("version", [extended("3.5"), extended("3.7")])
def test_lacking_flags_are_undefined_in_stock(version):
    known = parse_version(version)
    lacking = [name for name in flags_of(known) if lacks_flag(known, name)]
    assert len(lacking) > 20
    for name in lacking:
        assert "not defined" in run_stock(version, f"--{name}=0", "--version").stderr, name
