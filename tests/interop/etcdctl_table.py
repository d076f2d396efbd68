"""All scripts of etcdctl command lines, for comparing two clients or two servers.

`SCRIPTS` need a fresh server each and nothing else. `AUTH` and `TLS` need one that was prepared.
"""

from tests.interop.etcdctl_steps import Script, Step
from tests.interop.etcdctl_table_cluster import AUTH, AUTH_SETUP, DEAD, ENDPOINTS, TLS
from tests.interop.etcdctl_table_globals import GLOBALS, LIMITS, NO_SPACE
from tests.interop.etcdctl_table_keys import BINARY, COMPACTION, DELETE, GET, PUT
from tests.interop.etcdctl_table_maintenance import MAINTENANCE
from tests.interop.etcdctl_table_txn import TXN
from tests.interop.etcdctl_table_users import AUTHENTICATION, ROLES, USERS
from tests.interop.etcdctl_table_watch import LEASES, WATCH, WATCH_INTERACTIVE
from tests.support.params import extended

__all__ = ["AUTH", "AUTH_SETUP", "SCRIPTS", "TLS", "Script", "Step", "in_integration"]

SCRIPTS = (
    PUT,
    GET,
    DELETE,
    BINARY,
    TXN,
    COMPACTION,
    LEASES,
    WATCH,
    WATCH_INTERACTIVE,
    ENDPOINTS,
    DEAD,
    GLOBALS,
    LIMITS,
    NO_SPACE,
    *MAINTENANCE,
    USERS,
    ROLES,
    AUTHENTICATION,
)


def in_integration(*names: str) -> list[object]:
    """Return all scripts as test parameters; those without one of `names` are extended."""
    assert set(names) <= {script.name for script in SCRIPTS}
    return [script if script.name in names else extended(script) for script in SCRIPTS]
