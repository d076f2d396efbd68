"""The text of Go's `json.UnmarshalTypeError`."""


def describe_type_error(value: object, target: str, *, show_number: bool = False) -> str:
    """Return Go's error for a JSON value that does not fit its target.

    Args:
        value: The decoded JSON value.
        target: As Go names it, such as `value of type int`.
        show_number: Include a number's value, as Go does for a numeric target.
    """
    if isinstance(value, bool):
        kind = "bool"
    elif isinstance(value, int | float):
        kind = f"number {value}" if show_number else "number"
    elif isinstance(value, list):
        kind = "array"
    else:
        kind = "object" if isinstance(value, dict) else "string"
    return f"json: cannot unmarshal {kind} into Go {target}"
