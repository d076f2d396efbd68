"""The runs whose results are in the repository, by the name of their file."""

from bench.arguments import ROOT
from bench.loadgen import LoadError
from bench.results import Result

RESULTS = ROOT / "bench" / "results"
STOCK, ARCHIVE, PURE, PREVIOUS = "stock 3.6", "archive", "pure", "previous"

_TWO = "'stock 3.6' archive={archive}"
_THREE = f"{_TWO} pure={{pure}}"
_SINGLE = "run --stock {stock}"

README_RUNS = {
    "production": f"production --rounds 9 {_THREE}",
    "restart": f"crowd --rows restart {_THREE}",
    "etcdctl": f"etcdctl {_THREE}",
    "first-start": f"first_start --rounds 6 {_THREE}",
}
RUNS = README_RUNS | {
    "loopback": f"production --no-failover --fsync-ms 0 --round-trip-ms 0 {_TWO}",
    "slow-fsync": f"production --no-failover --fsync-ms 10 {_TWO}",
    "slow-network": f"production --no-failover --round-trip-ms 30 {_TWO}",
    "crowd": f"crowd --rounds 3 --rows failover,limited,pause,lock,renewals {_TWO}",
    "overload": f"crowd --rounds 3 --rows overload,flood {_TWO}",
    "idle": f"idle --rounds 3 {_TWO}",
    "size": (
        "database_size --rounds 1 --megabytes 60 --share 0.3 --sizes kubernetes:3000-8000,"
        f"kubernetes:4000-6000,100,1000,1950,2500,6060,10150,500-3000,4000-6000 {_TWO}"
    ),
    "compaction": f"compaction --rounds 3 {_TWO}",
    "relist": (
        "relist --rounds 1 'stock 3.6' 'stock 3.7' 'archive={archive} --emulated-version=3.7'"
    ),
    "resume": f"resume {_TWO}",
    "single": f"{_SINGLE} --quick --tls --jobs put1,put100,get,handshake,auth,lease",
    "rsa": f"{_SINGLE} --quick --rsa --jobs handshake",
    "watchers": f"{_SINGLE} --tls --jobs watchers",
}
"""A module of `bench`, and its arguments."""
REGRESSION_RUNS = {*README_RUNS, "crowd", "overload", "idle", "compaction"}
"""The runs that also measure the previous release, if it is given, to report regressions."""


def read(name: str) -> Result:
    if not (path := RESULTS / f"{name}.json").exists():
        raise LoadError(f"{path} is missing: run `make figures RUNS={name}`")
    return Result.read(path)
