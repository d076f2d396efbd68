import bcrypt

from kvorum.auth import passwords
from kvorum.auth.passwords import (
    PasswordCache,
    hash_password,
    is_password,
    is_same_password,
    rehash_password,
)


def test_hash_matches_only_its_password() -> None:
    hashed = hash_password(b"secret", 4)
    assert is_password(b"secret", hashed)
    assert not is_password(b"Secret", hashed)
    assert not is_password(b"", b"")
    assert not is_password(b"x" * 100, hashed)


def test_verified_password_is_cached_per_hash(monkeypatch) -> None:  # type: ignore[no-untyped-def]
    known = PasswordCache()
    known.add(b"secret", b"hash")
    assert known.has(b"secret", b"hash")
    assert not known.has(b"secret", b"other hash")
    assert not known.has(b"guess", b"hash")
    assert b"secret" not in repr(vars(known)).encode()
    monkeypatch.setattr(passwords, "REMEMBERED_MAX", 1)
    known.add(b"new", b"other hash")
    assert not known.has(b"secret", b"hash")


def test_rehash_is_known_as_the_same_only_for_the_same_text() -> None:
    old = hash_password(b"a", 4)
    assert rehash_password(b"a", old, 4) == old
    costlier = rehash_password(b"a", old, 5)
    assert (costlier[:7], is_password(b"a", costlier)) == (b"$2a$05$", True)
    assert is_same_password(old, costlier)
    for other in (rehash_password(b"b", old, 4), bcrypt.hashpw(b"b", old), b""):
        assert not is_same_password(old, other)
