"""What a Pod logs. Advice that can lose data comes only after the Pod has waited for a minute."""

import asyncio
from typing import Final

from kvorum.datadir.raft_state import read_raft_state
from kvorum.errors import KvorumError
from kvorum.ops.operation.errors import ProgressCallback
from kvorum.ops.pod.decision import Action
from kvorum.ops.pod.facts import Facts
from kvorum.ops.pod.release import REPLICAS_MAX
from kvorum.ops.pod.settings import PodSettings
from kvorum.runtime.clock import monotonic_s

ADVICE_AFTER_S: Final = 60.0
POSITION_AGE_S_MAX: Final = 20.0
"""How often a waiting Pod reads its WAL again."""

LINES: Final = {
    Action.START: "starting the member",
    Action.SERVE: "the member votes, and the cluster has a quorum",
    Action.REPORT_EMPTY: "no cluster is recorded: reporting that this volume is empty",
    Action.REPORT_DATA: "no cluster is recorded: reporting that this volume is not empty",
    Action.RECORD: "recording the running cluster in the ConfigMap {record}",
    Action.BOOTSTRAP: "no cluster is recorded, and every volume is empty: creating one, {origin}",
    Action.RECOVER: "creating a new cluster from this Pod's data, as requested",
    Action.ADOPT: "using the data directory that was prepared for the recorded cluster",
    Action.SET_ASIDE: (
        "the member was removed, or its cluster replaced: moving its data to `previous`"
    ),
    Action.REMOVE_OLD: "the volume is empty: removing the member that this Pod had",
    Action.JOIN: "joining as a learner",
    Action.CORRECT_URL: "correcting the member's peer URL to {peer_url}",
    Action.PROMOTE: "promoting the member as soon as it has caught up",
    Action.SHRINK: "removing the members beyond the StatefulSet's replicas, one at a time",
    Action.WAIT_API: "waiting for the Kubernetes API",
    Action.WAIT_PODS: (
        "no cluster is recorded: waiting until every Pod has reported an empty volume, and"
        " {first_pod} has created one"
    ),
    Action.WAIT_VALUES: (
        "not creating a cluster: the release's values have changed since this Pod was created."
        " `{kubectl} delete pod {pod}` gives it the new ones"
    ),
    Action.WAIT_SURPLUS: "waiting: this Pod is beyond the StatefulSet's replicas",
    Action.WAIT_QUORUM: "waiting for a quorum; {position}",
    Action.WAIT_LOGIN: (
        "cannot log in: name a Secret with the cluster's root password in auth.rootPasswordSecret."
        " A newline at its end counts. If the Secret has been right for minutes, delete this Pod"
    ),
    Action.WAIT_PREDECESSOR: "waiting: the volume is empty, but this Pod's member still answers",
    Action.HALT_OTHER_CLUSTER: "not starting: the data is not of the recorded cluster",
    Action.HALT_OTHER_POD: "not starting: the data is of another Pod or namespace; {position}",
    Action.HALT_OLD_COPY: "not starting: the data is an old copy, from before the cluster grew",
    Action.HALT_UNPROTECTED: (
        "not starting: authentication is not known to be on, so anybody could connect."
        " Enable it before you set tls.clientCertAuth=false"
    ),
}

_REPLACE: Final = "If the other Pods are ready, delete this Pod and its claim"
_RECOVER: Final = (
    "`{kubectl} annotate --overwrite configmap {record} recover-from=POD` creates a new cluster"
    " from the data of one POD: name the voter with the highest term, and then index"
)
_KEEP: Final = "If no Pod has better data, `{kubectl} delete configmap {record}` drops this check"
_ADVICE: Final = {
    Action.WAIT_QUORUM: f"If most volumes are lost for good, {_RECOVER}",
    Action.HALT_OTHER_CLUSTER: f"{_REPLACE}. {_KEEP}",
    Action.HALT_OLD_COPY: f"{_REPLACE}. {_KEEP}",
    Action.HALT_OTHER_POD: f"{_REPLACE}. In a copy of a namespace, {_RECOVER}",
}
_ALL_LOST: Final = (
    "If all are lost, `{kubectl} delete configmap {record}` lets {first_pod} create a new cluster,"
    " which is empty unless the release's values have `restore`"
)


class PodLog:
    """Writes the lines of each step, unless they repeat those of the step before."""

    def __init__(self, pod: PodSettings, report: ProgressCallback) -> None:
        self._pod = pod
        self._report = report
        self._lines: list[str] = []
        self._earlier_lines: list[str] = []
        self._action: Action | None = None
        self._action_since_s = 0.0
        self._position = ""
        self._position_until_s = 0.0

    def begin_step(self) -> None:
        self._earlier_lines, self._lines = self._lines, []

    def write(self, line: str) -> None:
        self._lines.append(line)
        if self._lines != self._earlier_lines[: len(self._lines)]:
            self._report(f"kvorum pod: {line}")

    async def announce(self, action: Action, facts: Facts) -> None:
        now_s = monotonic_s()
        if action is not self._action:
            self._action = action
            self._action_since_s = self._position_until_s = now_s
        if "{position}" in LINES[action] and now_s >= self._position_until_s:
            self._position = await asyncio.to_thread(self._describe_data, facts)
            self._position_until_s = now_s + POSITION_AGE_S_MAX
        if _is_request_unusable(facts):
            self.write("ignoring recover-from: it must name a Pod that has the data of a voter")
        own = facts.members.get(facts.data.member_id) if facts.members and facts.data else None
        if own and own.ordinal != facts.ordinal:
            urls = ",".join(own.peer_urls)
            self.write(f"warning: the member's peer URL is {urls}, not {facts.peer_url}")
        sentences = [LINES[action]]
        has_waited = now_s - self._action_since_s >= ADVICE_AFTER_S
        has_lost_nothing = facts.replicas == 1 and facts.is_running
        if action in _ADVICE and facts.record and has_waited and not has_lost_nothing:
            sentences.append(_ADVICE[action])
            if facts.data is None:
                sentences.append(_ALL_LOST)
        self.write(self._fill_in(". ".join(sentences)))

    def _fill_in(self, text: str) -> str:
        pod = self._pod
        return text.format(
            kubectl=f"kubectl --namespace={pod.release.namespace}",
            record=pod.release.record_name,
            pod=pod.name,
            first_pod=pod.release.pod_name(0),
            peer_url=pod.peer_url,
            origin="from `restore` in the values" if pod.restore_command else "without data",
            position=self._position,
        )

    def _describe_data(self, facts: Facts) -> str:
        """Read the WAL: asking the member would need a login, and that a quorum."""
        if facts.data is None:
            return "this volume is empty"
        try:
            state = read_raft_state(self._pod.directories.data)
        except KvorumError, OSError:
            return "this volume's WAL is unreadable"
        own = next((one for one in state.members if one.id == facts.data.member_id), None)
        role = "a voter's" if own and not own.is_learner else "no voter's"
        text = f"this volume has {role} data, up to term {state.term}, index {state.last_index}"
        if own and facts.peer_url not in own.peer_urls:
            text += f", with the peer URL {','.join(own.peer_urls)} instead of {facts.peer_url}"
        return text


def _is_request_unusable(facts: Facts) -> bool:
    """Return whether a `recover-from` request names no Pod, or this one without a voter's data."""
    if facts.record is None or facts.record.recover_from is None or facts.members is not None:
        return False
    if facts.is_asked_to_recover:
        return not facts.has_voter_data
    return facts.record.recover_from not in range(facts.replicas or REPLICAS_MAX)
