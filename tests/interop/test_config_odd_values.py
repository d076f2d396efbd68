"""Each option with empty and odd values: stock's meaning, a documented form, or a refusal."""

import json
from random import Random

import pytest

from kvorum.base.option import Kind
from kvorum.config.file import NO_KEYS, read_config_file
from kvorum.config.flags import FLAGS
from kvorum.errors import ConfigError
from kvorum.proto.flag_versions import is_file_key
from kvorum.proto.versions import Version
from tests.interop.settings import of_kvorum, of_stock, own_urls
from tests.interop.test_config_files_equal import NUMBERS, SETTINGS, compare
from tests.interop.test_config_rewrites import documents, write
from tests.support.params import extended
from tests.support.seeds import seeds

ODD = (
    *(None, "", " ", ",", [], [""], [" "], [None], [[]], {}, 0, "0", "00", 300, "300", "-300"),
    *("a,", ",a", "a,,b", "a, b", "a ,b", "a,\nb", ["a", ""], ["a, b"], ["a", " b"], "300 s"),
)
NOT_COMPARED = ("name", "initial-cluster", "log-outputs", "auto-compaction-mode", "feature-gates")
"""Only a start checks the first three. The others may be blank, as documented."""


def documented(kind):
    """The values of `ODD` that docs/reference/configuration.md lets Kvorum rewrite, and to what."""
    if kind in {Kind.STRINGS, Kind.ENDPOINTS}:
        return [(text, [text]) for text in ("0", "00", "300", "-300", "300 s")]
    if kind in NUMBERS:
        return [("0", 0), ("300", 300), ("-300", -300)]
    return {Kind.BOOL: [("0", False)], Kind.FLAG_DURATION: [("0", 0)]}.get(kind, [])


def test_only_documented_forms_are_rewritten(tmp_path):
    path, rewritten = tmp_path / "etcd.yml", 0
    for keys in {keys for keys, _ in documents(FLAGS)} - {("auto-compaction-retention",)}:
        for value in ODD:
            write(path, {keys: value})
            try:
                rewrites = read_config_file(str(path)).rewrites
            except ConfigError:
                continue
            for rewrite in rewrites:
                assert (value, rewrite.wanted) in documented(rewrite.flag.kind), keys
                rewritten += 1
    assert rewritten > 100


@pytest.mark.parametrize("count", [15, extended(200)])
def test_odd_value_that_is_not_rewritten_means_what_it_does_in_stock(count, tmp_path):
    path = tmp_path / "etcd.yml"
    argv = [f"--config-file={path}"]
    # A free-form string has no second form, and could name a host that stock would contact.
    cases = [
        (flag, value)
        for flag in SETTINGS
        for value in ODD
        if is_file_key(Version(3, 6), flag.name)
        and flag.name not in {*NO_KEYS, *NOT_COMPARED}
        and not (flag.kind is Kind.STRING and value)
    ]
    for seed in seeds(1):
        for flag, value in Random(seed).sample(cases, count):
            print(flag.name, repr(value))
            path.write_text(json.dumps(own_urls() | {flag.name: value}))
            compare(of_kvorum(argv), of_stock("3.6", argv), flag.name)
