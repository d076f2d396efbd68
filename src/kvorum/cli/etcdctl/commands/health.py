"""`etcdctl endpoint health`."""

from kvorum.cli.etcdctl.unary import show_if_healthy
from kvorum.cli.shared.cobra import Context, command
from kvorum.cli.shared.settings import load_settings
lazy from kvorum.cli.etcdctl.commands.health_checks import check_health

HEALTH_KEY = b"health"
"""The key that a health check reads. It need not exist."""


@command("health", "", "Check the health of each endpoint")
def health(call: Context) -> None:
    """Try blocking connections, which start faster. Only `check_health` reports a failure."""
    settings = load_settings(call)
    if call.get_bool("cluster") or not show_if_healthy(settings, HEALTH_KEY):
        check_health(call, settings)
