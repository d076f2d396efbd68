from tests.unit.idle_clock import idle_clock

__all__ = ["idle_clock"]
