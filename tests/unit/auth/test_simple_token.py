from kvorum.auth import simple_token
from kvorum.auth.simple_token import SimpleTokens, index_of, new_token_secret
from tests.support.server.members import Clock

TTL_S = 10.0


def test_token_use_extends_its_ttl() -> None:
    clock = Clock()
    tokens = SimpleTokens(TTL_S, clock)
    used, idle = new_token_secret(), new_token_secret()
    tokens.add(used, b"ann")
    tokens.add(idle, b"bob")
    for _ in range(3):
        clock.now_s += TTL_S * 0.9
        assert tokens.user(used + b".7") == b"ann"
    assert tokens.user(idle + b".8") is None
    clock.now_s += TTL_S
    assert tokens.user(used + b".7") is None
    assert len(tokens) == 0


def test_malformed_token_has_no_user() -> None:
    """A member that signs its tokens puts a login without letters into the log."""
    tokens = SimpleTokens(TTL_S, Clock())
    tokens.add(b"", b"root")
    tokens.add(b"short", b"root")
    for token in (b"", b".", b".1", b"short", b"short.1"):
        assert tokens.user(token) is None


def test_tokens_are_invalidated_per_user_or_all_at_once() -> None:
    tokens = SimpleTokens(TTL_S, Clock())
    ann, bob = new_token_secret(), new_token_secret()
    tokens.add(ann, b"ann")
    tokens.add(bob, b"bob")
    tokens.forget(b"ann")
    assert (tokens.user(ann), tokens.user(bob)) == (None, b"bob")
    tokens.forget(None)
    assert tokens.user(bob) is None


def test_token_limit_evicts_least_recently_used(monkeypatch) -> None:  # type: ignore[no-untyped-def]
    monkeypatch.setattr(simple_token, "TOKENS_MAX", 3)
    tokens = SimpleTokens(TTL_S, Clock())
    letters = [new_token_secret() for _ in range(4)]
    for one in letters[:3]:
        tokens.add(one, b"ann")
    assert tokens.user(letters[0]) == b"ann"
    tokens.add(letters[3], b"ann")
    assert [tokens.user(one) for one in letters] == [b"ann", None, b"ann", b"ann"]


def test_token_contains_its_entry_index() -> None:
    assert index_of(new_token_secret() + b".123") == 123
    for token in (
        b"",
        b"wrong.1",
        new_token_secret(),
        new_token_secret() + b".x",
        b"a" * 16 + b"." + b"9" * 99,
    ):
        assert index_of(token) is None
    assert len({new_token_secret() for _ in range(100)}) == 100
