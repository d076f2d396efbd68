"""The examples of the guide run, in order, as one program."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from kvorum import DeadlineExceededError, Etcd, Hold

PAGE = Path(__file__).parents[3] / "docs" / "guide.md"


@pytest.mark.usefixtures("etcd")
def test_guide_examples_run(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", endpoint)
    names: dict = {}
    for example in re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL):
        exec(example, names)
    with names["etcd"] as etcd:
        calls = []

        def put(*_: str, **options: Any) -> None:
            calls.append(options)
            if len(calls) % 2 == 0:
                raise EOFError  # ends the loop
            if "lease" not in options:
                raise DeadlineExceededError
            options["lease"].revoke()

        monkeypatch.setattr(etcd, "put", put)
        monkeypatch.setattr(Hold, "wait_lost", lambda *_, **__: False)  # the leader's pause
        for loop in ("serve", "stay_registered"):
            with pytest.raises(EOFError):
                names[loop]()
    assert calls[0]["guard"] is calls[1]["guard"]
    assert calls[2]["lease"] is not calls[3]["lease"]


@pytest.mark.parametrize("form", ['"{0}"', '"{0},{0}"', '"{0}","{0}"', '{0},"{0}"'])
def test_from_env_drops_quotes_around_endpoints_as_etcdctl_does(form, endpoint, monkeypatch):
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", form.format(endpoint))
    with Etcd.from_env() as etcd:
        assert etcd.get("missing") is None
