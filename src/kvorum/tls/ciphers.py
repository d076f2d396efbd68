"""Maps Go's cipher suite names to OpenSSL's.

Source: Go crypto/tls, by etcd client/pkg/tlsutil.
"""

from typing import Final

DEFAULT_CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""The TLS 1.2 default. Python's default includes suites that Go considers insecure."""

_KEYS: Final = {
    "RSA_WITH_": "",
    "ECDHE_RSA_WITH_": "ECDHE-RSA-",
    "ECDHE_ECDSA_WITH_": "ECDHE-ECDSA-",
}
_CIPHERS: Final = {
    "AES_128_CBC_SHA": "AES128-SHA",
    "AES_256_CBC_SHA": "AES256-SHA",
    "AES_128_CBC_SHA256": "AES128-SHA256",
    "AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "RC4_128_SHA": "RC4-SHA",
}
_WITHOUT_ECDSA: Final = {"3DES_EDE_CBC_SHA": "DES-CBC3-SHA"}
_ECDHE_ALONE: Final = dict.fromkeys(
    ("CHACHA20_POLY1305", "CHACHA20_POLY1305_SHA256"), "CHACHA20-POLY1305"
)


def _suites() -> dict[str, str]:
    found = dict.fromkeys(
        ("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"), ""
    )
    for keys, prefix in _KEYS.items():
        ciphers = dict(_CIPHERS)
        ciphers |= {} if "ECDSA" in keys else _WITHOUT_ECDSA
        ciphers |= _ECDHE_ALONE if prefix else {}
        found |= {f"TLS_{keys}{name}": f"{prefix}{ours}" for name, ours in ciphers.items()}
    return found


CIPHER_SUITES: Final = _suites()
"""OpenSSL names by Go name. TLS 1.3 suites map to "": as in Go, they are not configurable."""
