"""Names of `typing` that only the type checker reads, without the import's cost at run time.

For the modules that a short run of etcdctl loads: see docs/internals/hot-path.md.
"""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, ClassVar, Final, Protocol
else:
    Any = ClassVar = Final = Protocol = object

__all__ = ["TYPE_CHECKING", "Any", "ClassVar", "Final", "Protocol"]
