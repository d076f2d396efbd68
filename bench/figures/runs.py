"""The runs whose results are in the repository, by the name of their file."""

from bench.arguments import ROOT
from bench.results import Result

RESULTS = ROOT / "bench" / "results"
STOCK, ARCHIVE, PURE, PREVIOUS = "stock 3.6", "archive", "pure", "previous"

_TWO = "'stock 3.6' archive={archive}"
_SHORT = "production --no-failover --turns 1"

RUNS = {
    "production": f"production --rounds 9 --saturated-turns 3 {_TWO}",
    "etcdctl": f"etcdctl {_TWO}",
    "first-start": f"first_start --rounds 6 {_TWO}",
    "relist": f"relist --rounds 3 {_TWO}",
    "survey": "survey --mean archive={archive}",
    "renewals": f"crowd --rounds 3 --rows renewals {_TWO}",
    "overload": f"crowd --rounds 1 --rows overload,flood {_TWO}",
    "crowd": f"crowd --rounds 1 --rows failover,restart,pause,lock {_TWO}",
    "pure": f"{_SHORT} --loads 96 'stock 3.6' pure={{pure}}",
    "slow-fsync": f"{_SHORT} --loads 96@500,96 --fsync-ms 10 {_TWO}",
    "single": "run --stock {stock} --quick --tls --jobs put1,put100,get,handshake",
    "resume": f"resume {_TWO}",
    "size": (
        "database_size --rounds 1 --megabytes 60 --share 0.3"
        f" --sizes kubernetes:3000-8000,100,1000,1950,2500,4000-6000 {_TWO}"
    ),
}
"""A module of `bench`, and its arguments. The most important come first."""
README_RUNS = ("production", "etcdctl")
SOLO_RUNS = {"survey", "single", "pure"}
"""They take no further server. The others also measure the previous release, if it is given."""
UNTIMED_RUNS = {"size"}
"""They need no idle machine."""


def is_measured(name: str) -> bool:
    return (RESULTS / f"{name}.json").exists()


def read(name: str) -> Result:
    return Result.read(RESULTS / f"{name}.json")
