"""A minimal DER parser for X.509 certificates.

`cryptography` rejects certificates that Go accepts (an explicit default value, a path length
without `CA:TRUE`, soon the serial number 0), warns about others, and compares names by value where
Go compares bytes. So certificates are split here, and only the needed fields are decoded.

A short run of etcdctl loads this module to read its key, so slow imports wait for a certificate.

Source: RFC 5280, section 4.1; Go crypto/x509.
"""

from collections import namedtuple
from functools import lru_cache
lazy from datetime import UTC, datetime
lazy from ipaddress import ip_address
lazy from typing import Final

BOOLEAN, INTEGER, BIT_STRING, OCTET_STRING, NULL, OID, SEQUENCE = 1, 2, 3, 4, 5, 6, 0x30
EMAIL, DNS_NAME, URI, IP_ADDRESS = 0x81, 0x82, 0x86, 0x87
"""The tags of the GeneralName types that Go supports."""

KEY_USAGE: Final = "2.5.29.15"
ALT_NAMES: Final = "2.5.29.17"
BASIC_CONSTRAINTS: Final = "2.5.29.19"
NAME_CONSTRAINTS: Final = "2.5.29.30"
EXTENDED_KEY_USAGE: Final = "2.5.29.37"

_VERSION, _EXTENSIONS, _UTC_TIME = 0xA0, 0xA3, 0x17
_LONG_FORM: Final = 0x80
_MAX_OID_BYTES: Final = 128
_MAX_FIELDS: Final = 16
_MAX_SHOWN_NAME_BYTES: Final = 2048
_MAX_SHOWN_NAME_CHARACTERS: Final = 128
_CHARSETS: Final = {0x14: "latin-1", 0x1E: "utf-16-be"}
_NAME_ATTRIBUTES: Final = {
    "2.5.4.3": "CN",
    "2.5.4.6": "C",
    "2.5.4.7": "L",
    "2.5.4.8": "ST",
    "2.5.4.10": "O",
    "2.5.4.11": "OU",
}


class Element(namedtuple("Element", "tag value")):
    """An ASN.1 tag and value."""

    __slots__ = ()
    tag: int
    value: bytes

    def encode(self) -> bytes:
        size = len(self.value)
        if size < _LONG_FORM:
            return bytes((self.tag, size)) + self.value
        length = size.to_bytes((size.bit_length() + 7) // 8)
        return bytes((self.tag, _LONG_FORM | len(length))) + length + self.value


def split(data: bytes, limit: int | None = None) -> list[Element]:
    """Return the consecutive elements in `data`, at most `limit`. Raises ValueError."""
    elements: list[Element] = []
    end = 0
    while end < len(data):
        if len(elements) == limit:
            raise ValueError("it has too many fields")
        tag, size = data[end : end + 2]
        start = end + 2
        if size & _LONG_FORM:  # the other bits count the bytes of the length
            start += size ^ _LONG_FORM
            size = int.from_bytes(data[end + 2 : start])
            if size < _LONG_FORM or not data[end + 2]:
                raise ValueError("a length is not in its shortest form")
        end = start + size
        if end > len(data):
            raise ValueError("it is truncated")
        elements.append(Element(tag, data[start:end]))
    return elements


def sequence(data: bytes, limit: int | None = None) -> list[Element]:
    """Return the elements of the SEQUENCE in `data`, at most `limit`. Raises ValueError."""
    ((tag, value),) = split(data, limit=1)
    if tag != SEQUENCE:
        raise ValueError("a SEQUENCE is expected")
    return split(value, limit)


@lru_cache(maxsize=256)
def dotted(oid: Element) -> str:
    """Return an object identifier as text. Raises ValueError."""
    if oid.tag != OID or len(oid.value) > _MAX_OID_BYTES:
        raise ValueError("an OBJECT IDENTIFIER is expected")
    arcs, arc = [], 0
    for byte in oid.value:
        arc = arc << 7 | byte & 0x7F
        if not byte & 0x80:
            arcs.append(arc)
            arc = 0
    both, *rest = arcs  # the first two arcs are encoded as one: 40 * first + second
    first = min(both // 40, 2)
    return ".".join(map(str, (first, both - 40 * first, *rest)))


class Extension(namedtuple("Extension", "is_critical value")):
    """An undecoded certificate extension."""

    __slots__ = ()
    is_critical: bool
    value: bytes


class Outline:
    """The outer fields of a certificate, which cost the same to parse whatever it contains.

    They suffice to check its signature, so an untrusted one is never decoded any further.

    Raises:
        ValueError: It is malformed.
    """

    def __init__(self, der: bytes) -> None:
        self.der = der
        signed, algorithm, signature = sequence(der, _MAX_FIELDS)
        if signature.tag != BIT_STRING or signature.value[:1] != b"\0":
            raise ValueError("its signature is no string of whole bytes")
        self.signed, self.signature = signed.encode(), signature.value[1:]
        fields = sequence(self.signed, _MAX_FIELDS)
        self.version = 1
        if fields and fields[0].tag == _VERSION:
            (version,) = split(fields.pop(0).value, limit=1)
            self.version += int.from_bytes(version.value)
        serial, inner_algorithm, issuer, validity, subject, key, *self._optional = fields
        if serial.tag != INTEGER or any(field.tag != SEQUENCE for field in fields[1:6]):
            raise ValueError("a field has the wrong type")
        if algorithm != inner_algorithm:
            raise ValueError("it names two signature algorithms")
        self.serial = int.from_bytes(serial.value, signed=True)
        if self.serial < 0:
            raise ValueError("its serial number is negative")
        oid, *parameters = split(algorithm.value, _MAX_FIELDS)
        self.algorithm, self.algorithm_parameters = dotted(oid), parameters
        self.issuer, self.subject, self.public_key = issuer.value, subject.value, key.encode()
        self.valid_from, self.valid_until = map(_time, split(validity.value, limit=2))


class Cert(Outline):
    """A parsed, unverified certificate.

    Raises:
        ValueError: It is malformed.
    """

    def __init__(self, der: bytes) -> None:
        super().__init__(der)
        self.common_name = dict(_attributes(self.subject)).get("CN", "")  # the last, as in Go
        self.extensions: dict[str, Extension] = {}
        for field in self._optional:
            if field.tag == _EXTENSIONS and self.version >= 3:
                self._read_extensions(field.value)
        self._decode_extensions()

    def _read_extensions(self, data: bytes) -> None:
        for extension in sequence(data):
            oid, *critical, value = split(extension.value)
            if (name := dotted(oid)) in self.extensions:
                raise ValueError(f"it has the extension {name} twice")
            self.extensions[name] = Extension(any(map(_is_true, critical)), value.value)

    def _decode_extensions(self) -> None:
        names = self.members(ALT_NAMES)
        self.dns_names = tuple(value.decode("ascii") for tag, value in names if tag == DNS_NAME)
        self.addresses = tuple(str(ip_address(value)) for tag, value in names if tag == IP_ADDRESS)
        self.extended_usages = tuple(map(dotted, self.members(EXTENDED_KEY_USAGE)))
        constraints = self.members(BASIC_CONSTRAINTS)
        self.is_ca = any(map(_is_true, constraints))
        lengths = [int.from_bytes(value) for tag, value in constraints if tag == INTEGER]
        self.path_length = lengths[0] if lengths else None

    def members(self, oid: str) -> list[Element]:
        """Return the members of an extension that is a SEQUENCE; none if it is absent."""
        extension = self.extensions.get(oid)
        return sequence(extension.value) if extension else []


def name_text(name: bytes) -> str:
    """Return the common name of a subject or issuer, or all of it if it has none."""
    try:
        attributes = _attributes(name)
    except ValueError:
        return name.hex()
    return dict(attributes).get("CN") or ",".join(map("=".join, reversed(attributes)))


def quoted_name(name: bytes) -> str:
    """Return a subject or issuer for an error message, shortened if it is long."""
    if len(name) > _MAX_SHOWN_NAME_BYTES:
        return f"a name of {len(name)} bytes"
    text = repr(name_text(name))
    limit = _MAX_SHOWN_NAME_CHARACTERS
    return text if len(text) <= limit else f"{text[:limit]}...{text[0]}"


def _attributes(name: bytes) -> list[tuple[str, str]]:
    pairs = (split(pair.value) for part in split(name) for pair in split(part.value))
    return [
        (_NAME_ATTRIBUTES.get(key := dotted(oid), key), value.decode(_CHARSETS.get(tag, "utf-8")))
        for oid, (tag, value) in pairs
    ]


def _is_true(element: Element) -> bool:
    return element.tag == BOOLEAN and any(element.value)


def _time(element: Element) -> datetime:
    text = element.value.decode("ascii")
    if element.tag == _UTC_TIME:  # its two-digit year is from 1950 to 2049
        text = ("19" if text >= "5" else "20") + text
    time = datetime.fromisoformat(f"{text[:8]}T{text[8:]}")
    if time.tzinfo is None:
        raise ValueError("a time has no zone")
    # In the first and the last year, a conversion could leave the range of `datetime`.
    return time.replace(tzinfo=UTC) if time.year in {1, 9999} else time.astimezone(UTC)
