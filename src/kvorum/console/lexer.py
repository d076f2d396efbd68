"""The process that highlights values and checks their syntax: a JSON document per line, each way.

Lexers are regular expressions, and a hostile value can keep one busy for minutes. In a thread it
would hold the GIL, and could not be stopped. See `kvorum.console.syntax` for the other side.
"""

import faulthandler
import json
import sys
from contextlib import suppress
from functools import cache
from pathlib import PurePosixPath
from time import process_time
from typing import Any, NoReturn

import yaml
from pygments import lexers  # type: ignore[import-untyped]
from pygments.token import string_to_tokentype  # type: ignore[import-untyped]

LEXING_S = 0.5
"""Of CPU time. The rest of the text stays plain."""
DEADLINE_S = 5.0
"""The process exits if a request takes longer, also within one match of a regular expression."""
TOKENS_MAX = 30_000

_LEXERS = {
    "html": "HtmlLexer",
    "ini": "IniLexer",
    "js": "JavascriptLexer",
    "json": "JsonLexer",
    "lua": "LuaLexer",
    "properties": "PropertiesLexer",
    "py": "PythonLexer",
    "sh": "BashLexer",
    "sql": "SqlLexer",
    "toml": "TOMLLexer",
    "xml": "XmlLexer",
    "yaml": "YamlLexer",
    "yml": "YamlLexer",
}
"""By file suffix. Pygments 2 and 3 have no lookup by alias in common that is not deprecated."""
_KINDS = [
    (string_to_tokentype(name), kind)
    for kind, names in {
        "comment": "Comment",
        "name": "Name.Tag Name.Attribute Name.Function Name.Class",
        "keyword": "Keyword Name.Builtin Name.Label",
        "string": "Literal.String",
        "number": "Literal.Number",
    }.items()
    for name in names.split()
]


def tokens(text: str, language: str, key: str) -> list[tuple[str, int]]:
    """Return runs of a kind, with their length in UTF-16 units. They may end before the text."""
    suffix = PurePosixPath(key).suffix[1:].lower()
    language = language or (suffix if suffix in _LEXERS else _guess(text))
    if not language:
        return []
    lexer = getattr(lexers, _LEXERS[language])()
    runs: list[tuple[str, int]] = []
    until_s = process_time() + LEXING_S
    for _, token, part in lexer.get_tokens_unprocessed(text):
        kind, length = _kind_of(token), len(part.encode("utf-16-le", "surrogatepass")) // 2
        if runs and runs[-1][0] == kind:
            length += runs.pop()[1]
        runs.append((kind, length))
        if len(runs) == TOKENS_MAX or process_time() > until_s:
            break
    return runs


@cache
def _kind_of(token: Any) -> str:
    return next((kind for parent, kind in _KINDS if token in parent), "")


def problem(before: str, after: str) -> str:
    """Return why `after` is invalid in the language of `before`; empty if it is not."""
    language = _language_of(before)
    try:
        if language == "json":
            _parse_json(after)
        elif language == "yaml":
            _parse_yaml(after)
    except json.JSONDecodeError as error:
        reason = f"line {error.lineno}, column {error.colno}: {error.msg}"
    except ValueError as error:
        reason = str(error)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        where = f"line {mark.line + 1}, column {mark.column + 1}: " if mark else ""
        reason = f"{where}{getattr(error, 'problem', 'a control character')}"
    else:
        return ""
    return f"The stored value is valid {language.upper()}, and this is not: {reason}."


def _guess(text: str) -> str:
    return "xml" if text.startswith("<") else _language_of(text)


def _language_of(text: str) -> str:
    """Nearly any text is a YAML scalar, so only a mapping or a list counts."""
    with suppress(ValueError):
        return "json" if isinstance(_parse_json(text), dict | list) else ""
    with suppress(yaml.YAMLError):
        if _parse_yaml(text):
            return "yaml"
    return ""


def _parse_json(text: str) -> object:
    def reject(name: str) -> NoReturn:
        raise ValueError(f"{name} is not a number")

    return json.loads(text, parse_constant=reject, parse_int=str)


def _parse_yaml(text: str) -> bool:
    """Return whether it has a mapping or a list. Events need no recursion, and expand no alias."""
    anchors, has_collection = set(), False
    for event in yaml.parse(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
        has_collection |= isinstance(event, yaml.CollectionStartEvent)
        if isinstance(event, yaml.AliasEvent) and event.anchor not in anchors:
            raise yaml.MarkedYAMLError(problem=f"the alias *{event.anchor} is not defined")
        anchors.add(getattr(event, "anchor", None))
    return has_collection


def main() -> None:
    functions: dict[str, Any] = {"tokens": tokens, "problem": problem}
    for line in sys.stdin.buffer:
        faulthandler.dump_traceback_later(DEADLINE_S, exit=True)
        name, *arguments = json.loads(line)
        try:
            result = functions[name](*arguments)
        except RecursionError:
            result = None
        faulthandler.cancel_dump_traceback_later()
        sys.stdout.write(f"{json.dumps(result)}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
