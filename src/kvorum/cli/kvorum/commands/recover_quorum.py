"""`kvorum recover-quorum`: one survivor becomes a cluster, when a majority is lost."""

from __future__ import annotations

from pathlib import Path

from kvorum.cli.kvorum.commands.member.list import document_of, text_of
from kvorum.cli.kvorum.runner import (
    Operation,
    connection_flags,
    dry_run_flag,
    run_operation,
)
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.pflag import STRINGS
from kvorum.errors import ConfigError
from kvorum.ops.cluster_status import ClusterView, MemberView, look
from kvorum.ops.errors import OperationError
from kvorum.ops.members.plan import add_command
from kvorum.ops.recovery.quorum import (
    check_all_gone,
    check_format,
    make_alone,
    newest,
    read_survivors,
)


@command(
    "recover-quorum",
    "",
    "Go on with the newest survivor, when a majority of the members is lost for good",
    """\
Without --data-dir the members that still run are asked, and the next steps are told. Nothing is
changed.

With --data-dir, on the machine of the survivor, its data directory becomes that of a cluster with
this one member. The member must be stopped; a copy of the directory stays. Given several
directories, the newest is taken. Then start the member as always, and let others join it.

  kvorum recover-quorum --endpoints=http://10.0.0.1:2379,http://10.0.0.2:2379
  kvorum recover-quorum --data-dir=/var/lib/etcd
""",
    words_count=0,
)
@connection_flags
@dry_run_flag
@flag("data-dir", STRINGS, [], "data directories of stopped survivors, with commas between")
@flag("wal-dir", STRINGS, [], "their --wal-dir, if they have one, in the same order")
def recover_quorum(call: Call) -> None:
    run_operation(call, _recover if call.strings("data-dir") else _tell)


async def _tell(operation: Operation) -> None:
    """Say who is left, and what to do."""
    if operation.call.strings("wal-dir"):
        raise ConfigError("--wal-dir needs --data-dir")
    view = await look(operation.client)
    view.require_one_cluster()
    if view.has_quorum:
        operation.refuse(
            "the cluster has a majority, and loses nothing by going on",
            "replace who is gone: `kvorum member replace OLD --name=NEW --peer-url=URL`",
        )
    survivors = [one for one in view.members if one.status is not None]
    best = most_advanced(view)
    steps = [
        "If enough of the others can be started again, do that: then nothing is lost.",
        f"Else stop {', '.join(one.label for one in survivors)}.",
        f"On the machine of {best.label}: kvorum recover-quorum --data-dir=DIR",
        f"Start {best.label} as always.",
        "Let the others join, with empty data directories: kvorum member add NAME --peer-url=URL",
    ]
    told = "\n".join(f"{number}. {step}" for number, step in enumerate(steps, start=1))
    document = {"newest": best.label, "next": steps, **document_of(view)}
    operation.result(document, f"{text_of(view)}\n\n{best.label} has the newest data.\n{told}")


def most_advanced(view: ClusterView) -> MemberView:
    """Return the member with the highest commit index; of equals, a voter.

    Its term says nothing about its log: a member that is cut off raises it with each campaign.

    Raises:
        OperationError: no member tells its status.
    """
    ranks = {
        one.id: (one.status.raftIndex, not one.is_learner) for one in view.members if one.status
    }
    if not ranks:
        raise OperationError("no member tells its status; compare with --data-dir and --dry-run")
    return max((one for one in view.members if one.id in ranks), key=lambda one: ranks[one.id])


def _paths(call: Call, name: str) -> list[Path]:
    return [Path(one).absolute() for one in call.strings(name)]


async def _recover(operation: Operation) -> None:
    call = operation.call
    survivors = read_survivors(_paths(call, "data-dir"), _paths(call, "wal-dir"))
    best = newest(survivors)
    operation.say(
        f"{best.data_dir} goes up to entry {best.last_index} of term {best.last_term}"
        + (", more than the others" if len(survivors) > 1 else "")
    )
    await check_all_gone(best)
    check_format(best)
    if operation.dry_run:
        operation.result(
            {"data_dir": str(best.data_dir)},
            f"would make {best.data_dir} the directory of a cluster with one member",
        )
        return
    copy = await make_alone(best, operation.say)
    joining = [add_command(one.name, one.peer_urls) for one in best.others]
    lines = [
        f"{best.data_dir} is a cluster of one member. What it was is in {copy}.",
        "Start the member as always. Then let the others join, with empty data directories:",
        *(f"  {one}" for one in joining),
    ]
    operation.result(
        {"data_dir": str(best.data_dir), "copy": str(copy), "next": joining}, "\n".join(lines)
    )
