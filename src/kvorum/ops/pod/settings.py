"""What the chart tells a member's Pod."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from kvorum.ops.pod.release import Release
from kvorum.ops.pod.volume import Directories


@dataclass(frozen=True, kw_only=True)
class PodSettings:
    """The Pod's place in its release, and how it would create a cluster."""

    release: Release
    ordinal: int
    directories: Directories
    recover_command: Sequence[str]
    """Restores the Pod's own data. Both commands take the flags of `etcdutl snapshot restore`."""
    restore_command: Sequence[str] = ()
    """Restores a backup. Without it, a new cluster is empty."""
    values_hash: str
    read_root_password: Callable[[], str] | None = None
    """If set, a new cluster has authentication enabled. The password can change at any time."""
    relies_on_auth: bool = False
    """The member has TLS, but asks for no client certificate."""
    crl_variables: Mapping[str, str] = field(default_factory=dict)
    """The member's settings that name the CRL of the certificate Job."""

    @property
    def name(self) -> str:
        return self.release.pod_name(self.ordinal)

    @property
    def peer_url(self) -> str:
        return self.release.peer_url.format(self.ordinal)

    def has_old_values(self) -> bool:
        """Ask the API server: a rolling update never reaches the first Pod while the last waits."""
        return self.values_hash != self.release.read_values_hash()
