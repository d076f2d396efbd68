"""Continuous writes and watches through an API server, as a controller makes them."""

import itertools
import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from tests.support.kubernetes.control_plane import (
    CONNECTION_ERRORS,
    ControlPlane,
    wait_for_kubernetes,
)

PAUSE_S = 0.2
WATCH_S = 3
"""After so long the API server ends a watch, so that it is resumed often."""


class Load:
    """Creates objects of one resource, and keeps a copy of their names by list and watch."""

    def __init__(self, api: ControlPlane, path: str) -> None:
        self.api, self.path = api, path
        self.acknowledged: list[str] = []
        self.watched: set[str] = set()
        self.lists = 0
        """How often the watch had to start over with a list."""
        self.stopping = threading.Event()

    def stored(self) -> set[str]:
        return {item["metadata"]["name"] for item in self.api.get(self.path)["items"]}

    def check(self, lost: frozenset[str] = frozenset()) -> None:
        """New writes succeed; all acknowledged ones but `lost` are stored, and were watched."""
        goal = len(self.acknowledged) + 3
        wait_for_kubernetes(
            lambda: len(self.acknowledged) >= goal, f"no write to {self.path} succeeds"
        )
        expected = set(self.acknowledged) - lost
        wait_for_kubernetes(
            lambda: expected <= self.watched, f"the watch of {self.path} misses objects"
        )
        stored = self.stored()
        assert expected <= stored
        assert not lost & (stored | self.watched)

    def write(self) -> None:
        for number in itertools.count():
            if self.stopping.wait(PAUSE_S):
                return
            body = {"metadata": {"name": f"object-{number}"}}
            with suppress(*CONNECTION_ERRORS), self.api.open("POST", self.path, body) as response:
                if response.status == 201:
                    self.acknowledged.append(body["metadata"]["name"])

    def watch(self) -> None:
        version = ""
        while not self.stopping.wait(PAUSE_S):
            with suppress(*CONNECTION_ERRORS):
                version = version or self._list()
                query = f"watch=true&resourceVersion={version}&timeoutSeconds={WATCH_S}"
                with self.api.open("GET", f"{self.path}?{query}") as response:
                    if response.status == 410:
                        version = ""
                    for line in response if response.status == 200 else ():
                        if not line.endswith(b"\n"):  # the API server was killed
                            break
                        event = json.loads(line)
                        if event["type"] == "ERROR":
                            version = "" if event["object"]["code"] == 410 else version
                            break
                        metadata = event["object"]["metadata"]
                        assert int(metadata["resourceVersion"]) > int(version)
                        assert (event["type"], metadata["name"] in self.watched) == ("ADDED", False)
                        self.watched.add(metadata["name"])
                        version = metadata["resourceVersion"]

    def _list(self) -> str:
        with self.api.open("GET", self.path) as response:
            if response.status != 200:
                raise ConnectionError(response.status)
            listed = json.load(response)
        self.watched = {item["metadata"]["name"] for item in listed["items"]}
        self.lists += 1
        return listed["metadata"]["resourceVersion"]


@contextmanager
def start_load(api: ControlPlane, path: str) -> Iterator[Load]:
    load = Load(api, path)
    with ThreadPoolExecutor() as pool:
        tasks = [pool.submit(load.watch), pool.submit(load.write)]
        try:
            yield load
        finally:
            load.stopping.set()
            for task in tasks:
                task.result()
