"""Names of `typing` that only the type checker reads, without the import's cost at run time.

For the compiled modules that a short run of etcdctl loads, which cannot import lazily, and for a
Protocol's base class there: see docs/internals/hot-path.md.
"""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, ClassVar, Final, Protocol
else:
    Any = ClassVar = Final = Protocol = object

__all__ = ["TYPE_CHECKING", "Any", "ClassVar", "Final", "Protocol"]
