"""Loading private keys."""

from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from kvorum.errors import ConfigError
from kvorum.tls import pem


def test_rsa_key_is_validated_once_and_an_invalid_one_every_time(tmp_path, monkeypatch):
    monkeypatch.setattr(pem, "load_pem_private_key", load := Mock(wraps=pem.load_pem_private_key))
    path, key = tmp_path / "key", rsa.generate_private_key(65537, 1024)
    pem.write_key(path, key)
    good = key.private_numbers()
    assert pem.read_key(path).private_numbers() == pem.read_key(path).private_numbers() == good
    bad = rsa.RSAPrivateNumbers(
        good.p, good.q, good.d - 2, good.dmp1, good.dmq1, good.iqmp, good.public_numbers
    )
    pem.write_key(path, bad.private_key(unsafe_skip_rsa_key_validation=True))
    for _ in range(2):
        with pytest.raises(ConfigError):
            pem.read_key(path)
    skipped = [call.kwargs["unsafe_skip_rsa_key_validation"] for call in load.call_args_list]
    assert skipped == [False, True, False, False]
