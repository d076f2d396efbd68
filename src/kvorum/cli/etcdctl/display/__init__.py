"""The output formats (`--write-out`), which etcdctl calls printers."""

from kvorum.cli.etcdctl.display.base import Display, EndpointHash, EndpointHealth, EndpointStatus
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.settings import Settings
lazy from kvorum.cli.etcdctl.display.fields import FieldsDisplay
lazy from kvorum.cli.etcdctl.display.json import JsonDisplay
lazy from kvorum.cli.etcdctl.display.protobuf import ProtobufDisplay
lazy from kvorum.cli.etcdctl.display.simple import SimpleDisplay
lazy from kvorum.cli.etcdctl.display.table import TableDisplay

__all__ = ["Display", "EndpointHash", "EndpointHealth", "EndpointStatus", "display_of"]


def display_of(settings: Settings) -> Display:
    """Return the printer for `--write-out`.

    Raises:
        CommandError: The format is unknown.
    """
    match settings.write_out:
        case "simple":
            return SimpleDisplay(is_hex=settings.hex)
        case "fields":
            return FieldsDisplay()
        case "json":
            return JsonDisplay(is_hex=settings.hex)
        case "protobuf":
            return ProtobufDisplay()
        case "table":
            return TableDisplay()
    raise CommandError(Exit.BAD_FEATURE, "unsupported output format")
