"""The output formats (`--write-out`), which etcdctl calls printers."""

from kvorum.cli.etcdctl.display.base import Display, EndpointHash, EndpointStatus
from kvorum.cli.etcdctl.plain import EndpointHealth
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.settings import Settings

__all__ = ["Display", "EndpointHash", "EndpointHealth", "EndpointStatus", "display_of"]


def display_of(settings: Settings) -> Display:
    """Return the printer for `--write-out`.

    Raises:
        CommandError: The format is unknown.
    """
    # Import lazily: tables and JSON would slow down the startup of a simple put.
    match settings.write_out:
        case "simple":
            from kvorum.cli.etcdctl.display.simple import SimpleDisplay  # noqa: PLC0415

            return SimpleDisplay(is_hex=settings.hex)
        case "fields":
            from kvorum.cli.etcdctl.display.fields import FieldsDisplay  # noqa: PLC0415

            return FieldsDisplay()
        case "json":
            from kvorum.cli.etcdctl.display.json import JsonDisplay  # noqa: PLC0415

            return JsonDisplay(is_hex=settings.hex)
        case "protobuf":
            from kvorum.cli.etcdctl.display.protobuf import ProtobufDisplay  # noqa: PLC0415

            return ProtobufDisplay()
        case "table":
            from kvorum.cli.etcdctl.display.table import TableDisplay  # noqa: PLC0415

            return TableDisplay()
    raise CommandError(Exit.BAD_FEATURE, "unsupported output format")
