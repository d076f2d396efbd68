"""Decides which certificates a revocation covers.

It covers the named certificate, the earlier ones of its file name and subject, and all with its
key. It never covers a current file that was not named, because somebody is probably using that.
"""

from collections.abc import Container, Sequence
from pathlib import Path
from typing import NamedTuple

from cryptography import x509

from kvorum.errors import ConfigError
from kvorum.tls.history import Copy

type Files = dict[x509.Certificate, Path]
"""Certificates, each with a file that has it."""


class Revocation(NamedTuple):
    """The certificates that a revocation has considered."""

    revoked: Files
    spared: Files
    """The others of the same file names: the later ones, and those with another subject."""


def find_covered(
    named: Sequence[Copy], current: Sequence[Copy], history: Sequence[Copy], listed: Container[int]
) -> Revocation:
    """Return what revoking `named` covers by the rule above, and what it spares.

    Args:
        named: The files that the operator has named.
        current: The files in the CA's directory.
        history: The CA's copies.
        listed: The serial numbers that are revoked already.

    Raises:
        ConfigError: A current file that was not named has the key of a named one.
    """
    named_keys = [one.cert.public_key() for one in named]
    paths = {one.path.resolve() for one in named}
    named_files = {(one.cert, one.file_name) for one in current if one.path.resolve() in paths}
    named_current = {cert for cert, _ in named_files}
    in_use = [
        one
        for one in current
        if one.cert not in named_current and one.cert.serial_number not in listed
    ]
    if sharing := [str(one.path) for one in in_use if one.cert.public_key() in named_keys]:
        raise ConfigError(
            f"nothing was revoked, because the same key is still in {', '.join(sharing)}. Name "
            "that too, or first give it a new key with `kvorum pki renew --new-key`"
        )
    known = [*history, *current]
    # A named file may be a renamed copy, so the CA's own copy tells its name and its generation.
    origins = [
        origin
        for one in named
        for origin in [copy for copy in history if copy.cert == one.cert]
        or [one, *(copy for copy in current if copy.cert == one.cert)]
    ]
    in_use_certs = {one.cert for one in in_use}

    def is_covered(one: Copy) -> bool:
        return one.cert not in in_use_certs and (
            one.cert.public_key() in named_keys
            or any(
                # A renamed copy in the CA's directory is not the latest of its original name.
                _precedes(one, origin, (origin.cert, origin.file_name) in named_files)
                for origin in origins
            )
        )

    covered = {one.cert for one in known if is_covered(one)} | {one.cert for one in named}
    names = {origin.file_name for origin in origins}
    return Revocation(
        {one.cert: one.path for one in (*known, *named) if one.cert in covered},
        {one.cert: one.path for one in known if one.file_name in names and one.cert not in covered},
    )


def _precedes(one: Copy, named: Copy, is_named_current: bool) -> bool:
    """Return whether `one` was issued before `named`, with the same file name and subject.

    A generation is a copy's place in the order of issue, or 0 if that is unknown. Without both, a
    current file is the latest of its name; otherwise the dates decide.
    """
    if (one.file_name, one.cert.subject) != (named.file_name, named.cert.subject):
        return False
    if one.generation and named.generation:
        return one.generation < named.generation
    return is_named_current or one.cert.not_valid_before_utc < named.cert.not_valid_before_utc
