"""The replicated API tokens and browser sessions."""

from graft.engine.commands import AddToken, ForceFailover, RevokeTokens, decode_command, encode_command
from graft.engine.registries import tokens


def add(driven, id, user="ann", at=0, **options):
    return driven.apply(AddToken(id, user, ("viewer",), at, at + 100, **options, **driven.stamp())).refused


def stored(driven):
    driven.reload()
    return "".join(sorted(driven.engine.state.tokens))


def test_the_commands_round_trip():
    for command in (AddToken("a", "ann", ("viewer",), 1, 2), RevokeTokens(("a",))):
        assert decode_command(encode_command(command)) == command


def test_a_repeated_command_changes_nothing(driven):
    assert [add(driven, "a"), add(driven, "a", "bob", 50), stored(driven)] == [None, None, "a"]
    token = driven.engine.state.tokens["a"]
    assert (token.user, token.roles, token.expires_at) == ("ann", ("viewer",), 100)


def test_revocation_ends_sessions_even_if_they_are_still_being_opened(driven):
    add(driven, "a")
    add(driven, "b", is_session=True, parent="a")
    add(driven, "c", is_session=True)
    driven.apply(RevokeTokens(("a", "a", "", "x"), **driven.stamp()))
    assert add(driven, "d", is_session=True, parent="a") == "the token was revoked"
    assert stored(driven) == "c"


def test_expired_tokens_do_not_count_towards_the_limit(driven, monkeypatch):
    monkeypatch.setattr(tokens, "MAX_TOKENS", 1)
    add(driven, "a")
    assert "limit" in add(driven, "b", at=99)
    assert [add(driven, "c", at=100), stored(driven)] == [None, "c"]
    assert [add(driven, "c", at=200), stored(driven)] == [None, "c"]


def test_a_user_at_the_limit_loses_their_own_oldest_session(driven, monkeypatch):
    monkeypatch.setattr(tokens, "MAX_USER_SESSIONS", 2)
    monkeypatch.setattr(tokens, "MAX_SESSIONS", 3)
    add(driven, "t")
    for at, (id, user) in enumerate([("a", "bob"), ("d", "ann"), ("c", "ann"), ("b", "ann")], 1):
        add(driven, id, user, at, is_session=True)
    assert stored(driven) == "abct"
    add(driven, "e", "eve", 9, is_session=True)
    assert stored(driven) == "bcet"


def test_only_a_resumption_lifts_a_suspension_and_it_revives_nothing(driven):
    for id in "ab":
        add(driven, id)
    add(driven, "c", is_session=True)
    driven.apply(ForceFailover(is_restore=True, **driven.stamp()))
    add(driven, "a")
    assert (stored(driven), driven.engine.state.tokens["a"].is_suspended) == ("ab", True)
    driven.apply(RevokeTokens(("b",), **driven.stamp()))
    assert [add(driven, id, parent=id) for id in "ab"] == [None, "the token was revoked"]
    assert (stored(driven), driven.engine.state.tokens["a"].is_suspended) == ("a", False)
