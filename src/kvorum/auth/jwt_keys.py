"""The keys of `--auth-token=jwt`, and their signatures.

Source: RFC 7518, section 3; RFC 8037; etcd server/auth/options.go.
"""

import hmac
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.utils import (
    decode_dss_signature,
    encode_dss_signature,
)

from kvorum.auth.options import METHODS, SECRET, JwtOptions
from kvorum.errors import ConfigError
from kvorum.tls.blocks import read_file
from kvorum.tls.pem import read_key, read_public_key
from kvorum.tls.signatures import RSA_BITS_MIN, RSA_EXPONENT_BITS_MAX

_HASHES: Final = {"256": hashes.SHA256(), "384": hashes.SHA384(), "512": hashes.SHA512()}


@final
class Secret:
    """An HMAC secret. Any bytes are one, including a PEM key and a trailing newline."""

    can_sign = True

    def __init__(self, method: str, secret: bytes) -> None:
        self._hash = _HASHES[method[2:]].name  # HS256 is SHA-256
        self._secret = secret

    def sign(self, message: bytes) -> bytes:
        return hmac.digest(self._secret, message, self._hash)

    def is_signed(self, message: bytes, signature: bytes) -> bool:
        return hmac.compare_digest(self.sign(message), signature)


@final
class KeyPair:
    """An RSA, ECDSA or Ed25519 public key, with its private key unless it only verifies."""

    def __init__(self, method: str, private: Any, public: Any) -> None:
        self.can_sign = private is not None
        self._private = private
        self._public = public
        self._signing = _parameters(method, padding.PSS.DIGEST_LENGTH)
        self._verifying = _parameters(method, padding.PSS.AUTO)  # issuers differ in their salts
        # A JWT's ECDSA signature is two numbers of this size, where OpenSSL's is DER.
        self._number_bytes = (public.key_size + 7) // 8 if method.startswith("ES") else 0
        # OpenSSL pads a short PSS signature with zeros, which RFC 8017, 8.1.2 forbids.
        self._rsa_bytes = (public.key_size + 7) // 8 if isinstance(public, rsa.RSAPublicKey) else 0

    def sign(self, message: bytes) -> bytes:
        """Return a JWT's signature. Raises ValueError if the key is too short for the hash."""
        signature: bytes = self._private.sign(message, *self._signing)
        if size := self._number_bytes:
            return b"".join(number.to_bytes(size) for number in decode_dss_signature(signature))
        return signature

    def is_signed(self, message: bytes, signature: bytes) -> bool:
        if self._rsa_bytes and len(signature) != self._rsa_bytes:
            return False
        if size := self._number_bytes:
            if len(signature) != 2 * size:
                return False
            r, s = int.from_bytes(signature[:size]), int.from_bytes(signature[size:])
            signature = encode_dss_signature(r, s)
        try:
            self._public.verify(signature, message, *self._verifying)
        except InvalidSignature, ValueError:
            return False
        return True


def _parameters(method: str, salt_length: Any) -> tuple[Any, ...]:
    """Return the arguments of a key's `sign` and `verify` that follow the message."""
    if method == "EdDSA":
        return ()
    algorithm = _HASHES[method[2:]]
    if method.startswith("ES"):
        return (ec.ECDSA(algorithm),)
    if method.startswith("PS"):
        return padding.PSS(padding.MGF1(algorithm), salt_length), algorithm
    return padding.PKCS1v15(), algorithm


def load_keys(options: JwtOptions) -> Secret | KeyPair:
    """Read the key files. As in etcd, an empty file counts as none.

    Raises:
        ConfigError: a file is unreadable, or its key does not fit the method or the other key.
    """
    method, kind = options.method, METHODS[options.method]
    has_public = bool(options.pub_key and read_file(options.pub_key))
    secret = read_file(options.priv_key) if options.priv_key else b""
    if kind == SECRET:
        if not secret:
            raise ConfigError(f"{method} requires its secret in the file priv-key")
        return Secret(method, secret)
    private = _read(_read_private_key, options.priv_key, kind) if secret else None
    if has_public:
        public = _read(read_public_key, options.pub_key, kind)
    elif private is not None:
        public = private.public_key()
    else:
        raise ConfigError(f"{method} requires a pub-key, a priv-key or both")
    if private is not None and private.public_key() != public:
        raise ConfigError(f"{options.pub_key} is not the public key of {options.priv_key}")
    if isinstance(public, rsa.RSAPublicKey):
        _check_rsa(public, options.pub_key if has_public else options.priv_key)
    return KeyPair(method, private, public)


def _check_rsa(key: rsa.RSAPublicKey, path: str) -> None:
    """Reject a key under which Go verifies no signature. Source: Go's crypto/rsa."""
    numbers = key.public_numbers()
    if key.key_size < RSA_BITS_MIN:
        raise ConfigError(
            f"{path} is a {key.key_size}-bit RSA key, which is insecure: the minimum is"
            f" {RSA_BITS_MIN}"
        )
    if numbers.n % 2 == 0:
        raise ConfigError(f"{path} is not a valid RSA key: its modulus is even")
    if numbers.e % 2 == 0 or not 1 < numbers.e < 2**RSA_EXPONENT_BITS_MAX:
        raise ConfigError(
            f"{path} is not a valid RSA key: its exponent must be odd, above 1 and below"
            f" 2^{RSA_EXPONENT_BITS_MAX}"
        )


def _read_private_key(path: Path) -> Any:
    return read_key(path, any_label=True)


def _read(read: Callable[[Path], Any], path: str, kind: str) -> Any:
    """Read a key, and check that it is of the type that the method requires."""
    key = read(Path(path))
    curve = getattr(key, "curve", None)
    name = type(key).__name__ if curve is None else curve.name
    if not name.startswith(kind):
        raise ConfigError(f"{path} is not a key of type {kind}, as sign-method requires")
    return key
