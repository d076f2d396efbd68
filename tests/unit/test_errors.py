"""The error table: each status that the server sends maps back to the same class."""

from kvorum import errors
from kvorum.client.calls.classify import is_transient
from kvorum.errors import Code, StatusError, WireError, from_wire, status_of
from tests.support.cases import for_each

LEAVES = [
    value
    for value in vars(errors).values()
    if isinstance(value, type) and issubclass(value, WireError) and value.text
]


@for_each("kind", LEAVES)
def test_error_round_trips_through_status(kind: type[WireError]) -> None:
    error = kind()
    back = from_wire(status_of(error), error.message)
    assert type(back) is kind
    assert str(back) == kind.text


@for_each("kind", LEAVES)
def test_text_decides_the_class_if_the_code_is_unknown(kind: type[WireError]) -> None:
    expected = errors.NotSupportedForLearnerError if kind is errors.OldLearnerError else kind
    assert type(from_wire(Code.UNKNOWN, kind.text)) is expected


def test_no_two_errors_have_the_same_status() -> None:
    statuses = [(kind.code, kind.text) for kind in LEAVES]
    assert len(statuses) == len(set(statuses))


def test_applied_write_is_not_transient_for_a_client_that_does_not_know_its_text() -> None:
    error = errors.AnswerTooLargeError.after(7)
    assert not is_transient(StatusError(error.code, error.message))
    assert from_wire(error.code, error.message).revision == 7


def test_unknown_status_is_preserved() -> None:
    error = from_wire(8, "grpc: received message larger than max (9 vs. 8)")
    assert isinstance(error, StatusError)
    assert (status_of(error), error.message) == (Code.RESOURCE_EXHAUSTED, str(error))


def test_codes_have_the_names_of_go() -> None:
    assert [Code(n).go_name for n in (0, 1, 3, 8, 16)] == [
        "OK",
        "Canceled",
        "InvalidArgument",
        "ResourceExhausted",
        "Unauthenticated",
    ]
