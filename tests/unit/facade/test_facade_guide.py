"""The examples of the guide run, in order, as one program."""

import re
from pathlib import Path

import pytest

from kvorum import DeadlineExceededError, Etcd, Hold

PAGE = Path(__file__).parents[3] / "docs/program/guide.md"


@pytest.mark.usefixtures("etcd")
def test_guide_examples_run(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", endpoint)
    names: dict = {}
    for example in re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL):
        exec(example, names)
    with names["etcd"] as etcd:
        guards = []

        def put(*_: str, guard: Hold) -> None:
            guards.append(guard)
            raise DeadlineExceededError if len(guards) == 1 else EOFError

        monkeypatch.setattr(etcd, "put", put)
        monkeypatch.setattr(Hold, "wait_lost", lambda *_, **__: False)  # the leader's pause
        with pytest.raises(EOFError):
            names["serve"]()
    assert guards[0] is not guards[1]


@pytest.mark.parametrize("form", ['"{0}"', '"{0},{0}"', '"{0}","{0}"', '{0},"{0}"'])
def test_from_env_drops_quotes_around_endpoints_as_etcdctl_does(form, endpoint, monkeypatch):
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", form.format(endpoint))
    with Etcd.from_env() as etcd:
        assert etcd.get("missing") is None
