"""The runs whose results are in the repository, by the name of their file."""

from __future__ import annotations

from bench.arguments import ROOT
from bench.loadgen import LoadError
from bench.results import Result

RESULTS = ROOT / "bench" / "results"
STOCK, ARCHIVE, PURE, PREVIOUS = "stock 3.6", "archive", "pure", "previous"

_TWO = "'stock 3.6' archive={archive}"
_THREE = f"{_TWO} previous={{previous}}"
_FOUR = f"{_TWO} pure={{pure}} previous={{previous}}"
_SINGLE = "run --stock {stock}"

README_RUNS = {
    "production": f"production --rounds 9 {_FOUR}",
    "restart": f"crowd --rows restart {_FOUR}",
    "etcdctl": f"etcdctl {_FOUR}",
    "first-start": f"first_start --rounds 6 {_FOUR}",
}
RUNS = README_RUNS | {
    "loopback": f"production --no-failover --fsync-ms 0 --round-trip-ms 0 {_TWO}",
    "slow-fsync": f"production --no-failover --fsync-ms 10 {_TWO}",
    "slow-network": f"production --no-failover --round-trip-ms 30 {_TWO}",
    "crowd": f"crowd --rounds 3 --rows failover,limited,pause,lock,renewals {_THREE}",
    "overload": f"crowd --rounds 3 --rows overload,flood {_THREE}",
    "large-crowd": (
        "crowd --rounds 1 --rows restart --agents 7500 --timeout 150"
        " previous={previous} archive={archive}"
    ),
    "idle": f"idle --rounds 3 {_THREE}",
    "size": (
        "database_size --rounds 1 --megabytes 60 --share 0.3 --sizes kubernetes:3000-8000,"
        f"kubernetes:4000-6000,100,1000,1950,2500,6060,10150,500-3000,4000-6000 {_TWO}"
    ),
    "compaction": f"compaction --rounds 3 {_THREE}",
    "compaction-30s": (
        "compaction --rounds 1 --period-s 30 --periods 4 previous={previous} archive={archive}"
    ),
    "compaction-slow-fsync": (
        "compaction --rounds 1 --fsync-ms 50 previous={previous} archive={archive}"
    ),
    "relist": (
        "relist --rounds 1 'stock 3.6' 'stock 3.7' 'archive={archive} --emulated-version=3.7'"
    ),
    "resume": f"resume {_TWO}",
    "single": f"{_SINGLE} --quick --tls --jobs put1,put100,get,handshake,auth,lease",
    "rsa": f"{_SINGLE} --quick --rsa --jobs handshake",
    "watchers": f"{_SINGLE} --tls --jobs watchers",
}
"""A module of `bench`, and its arguments."""


def read(name: str) -> Result:
    if not (path := RESULTS / f"{name}.json").exists():
        raise LoadError(f"{path} is missing: run `make figures RUNS={name}`")
    return Result.read(path)
