"""`kvorum member add`, `remove`, `replace` and `scale`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from kvorum.cli.kvorum.commands.member.list import document_of, text_of
from kvorum.cli.kvorum.runner import (
    Operation,
    Outcome,
    OwnerT,
    connection_flags,
    dry_run_flag,
    run_operation,
)
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import DURATION, PATH, STRING, STRINGS
from kvorum.cluster.urls import check_urls
from kvorum.durable import replace_file
from kvorum.errors import ConfigError
from kvorum.ops.cluster_status import ClusterView, look
from kvorum.ops.command_line import command_line_of, flags_of, is_kvorum
from kvorum.ops.deploy.containerfile import image_name
from kvorum.ops.deploy.member import FORMS, Start, client_url_beside, inherited_flags
from kvorum.ops.deploy.systemd import BIN
from kvorum.ops.members.execute import Changer
from kvorum.ops.members.plan import (
    NewMember,
    Step,
    plan_add,
    plan_remove,
    plan_replace,
    plan_scale,
)
from kvorum.ops.members.removals import was_removed
from kvorum.proto.capabilities import LEARNER
from kvorum.proto.versions import Version, parse_version

NS = 1_000_000_000
JOIN_NS = 1_800 * NS
STOCK_IMAGE = "registry.k8s.io/etcd"
_EMULATED = "emulated-version"

_AGAIN = """\
If it is broken off at any point, give the same command again: it goes on where it was.
"""

_START = """\
The command prints how to start the new member, and waits until somebody has done so. Its data
directory must be empty. What stands behind -- is added to the flags of `etcd`, as those for TLS.
"""


def _start_flags(owner: OwnerT) -> OwnerT:
    """Decorator: how the new member is to be started."""
    for add in (
        flag("start", STRING, FORMS[0], "print its start as: command, systemd, pod", choices=FORMS),
        flag("bin", PATH, BIN, f"folder of `etcd`, for a unit of systemd  [default: {BIN}]"),
        flag("data-dir", PATH, "/var/lib/etcd", "its data directory  [default: /var/lib/etcd]"),
        flag("image", STRING, "", "image of the Pod  [default: Kvorum's or stock, as the cluster]"),
        flag("wait", DURATION, JOIN_NS, "how long it may take to catch up  [default: 30m]"),
    ):
        owner = add(owner)
    return owner


def _url_flags(owner: OwnerT) -> OwnerT:
    """Decorator: where the one new member is."""
    for add in (
        flag("peer-url", STRINGS, [], "where the other members reach it", required=True),
        flag("client-url", STRINGS, [], "where clients reach it  [default: same host, port 2379]"),
        flag("start-file", PATH, "", "write its start into this file too"),
    ):
        owner = add(owner)
    return owner


@command(
    "add",
    "NAME",
    "Add a member: as a learner, which votes as soon as it has caught up",
    f"""\
{_START}
{_AGAIN}
  kvorum member add m4 --peer-url=http://10.0.0.4:2380
""",
)
@connection_flags
@dry_run_flag
@_url_flags
@_start_flags
def add(call: Call) -> None:
    (name,) = _words(call, "say how the new member is called: `kvorum member add NAME`")
    new = _new_member(name, call.strings("peer-url"))
    _change(call, lambda view: plan_add(view, new))


@command(
    "remove",
    "MEMBER",
    "Remove a member; the others must have a majority without it",
    """\
MEMBER is a name, an id or a URL. If the member leads, another one takes over first. Its process
ends by itself; its data directory is of no more use.

  kvorum member remove m4
""",
)
@connection_flags
@dry_run_flag
def remove(call: Call) -> None:
    (old,) = _words(call, "say which: `kvorum member remove MEMBER`")
    _change(call, lambda view: plan_remove(view, old))


@command(
    "replace",
    "OLD",
    "Replace a member that failed, or that shall go",
    f"""\
OLD is a name, an id or a URL. A member that is gone is removed first; one that runs stays until the
new one votes. The new one may have the same name and the same URL, if the old one is gone.

{_START}
{_AGAIN}
  kvorum member replace m3 --name=m4 --peer-url=http://10.0.0.4:2380
""",
)
@connection_flags
@dry_run_flag
@flag("name", STRING, "", "name of the new member", required=True)
@_url_flags
@_start_flags
def replace(call: Call) -> None:
    (old,) = _words(call, "say which: `kvorum member replace OLD`")
    new = _new_member(call.text("name"), call.strings("peer-url"))
    _change(call, lambda view: plan_replace(view, old, new, was_removed=was_removed(view, old)))


@command(
    "scale",
    "SIZE [MEMBER...]",
    "Make a cluster larger or smaller",
    f"""\
To make it larger, name each new member: NAME=PEER-URL. They join one after the other. To make it
smaller, name who leaves; without names those that are gone leave first, and the leader last.

{_START}
{_AGAIN}
  kvorum member scale 5 m4=http://10.0.0.4:2380 m5=http://10.0.0.5:2380
  kvorum member scale 3
""",
)
@connection_flags
@dry_run_flag
@_start_flags
def scale(call: Call) -> None:
    size, *members = call.own_words or [""]
    if not (size.isascii() and size.isdecimal() and len(size) < 4):
        raise CommandError(Outcome.WRONG_USE, "say how many members: `kvorum member scale SIZE`")
    new, leaving = [], []
    for word in members:
        name, is_new, url = word.partition("=")
        if is_new:
            new.append(_new_member(name, [url]))
        else:
            leaving.append(word)
    if new and leaving:
        raise CommandError(
            Outcome.WRONG_USE,
            "members come or leave, not both at once; `kvorum member replace` exchanges one",
        )

    def plan(view: ClusterView) -> list[Step]:
        left = [word for word in leaving if view.named(word) or not was_removed(view, word)]
        # Without names the plan would choose who leaves.
        if leaving and not left and len(view.voters) != int(size):
            raise ConfigError(f"{', '.join(leaving)} left already; {len(view.voters)} members vote")
        return plan_scale(view, int(size), new, left)

    _change(call, plan)


def _change(call: Call, plan: Callable[[ClusterView], list[Step]]) -> None:
    start_file = Path(call.flag_set.values.get("start-file") or "/")
    if not start_file.parent.is_dir():
        raise CommandError(Outcome.WRONG_USE, f"there is no folder {start_file.parent}")

    async def work(operation: Operation) -> None:
        view = await look(operation.client)
        steps = plan(view)
        view.require_version("kvorum member")
        if any(isinstance(step.target, NewMember) for step in steps):
            view.require_version("adding a learner", LEARNER.since, "use `etcdctl member add`")
        texts = [step.text for step in steps]
        if operation.dry_run:
            told = "".join(f"would {text}\n" for text in texts) or "there is nothing to do\n"
            operation.result({"steps": texts}, told)
            return
        if not steps:
            operation.say("There is nothing left to do.")
        starts: dict[str, str] = {}
        command_lines = [
            command_line_of(await operation.http_get(one.endpoint, "/debug/vars"))
            for one in view.healthy
            if any(isinstance(step.target, NewMember) for step in steps)
        ]

        for step in steps:
            if isinstance(step.target, NewMember):  # wrong flags must not leave a change half done
                _start_of(call, view, step.target, "", command_lines).text(call.text("start"))

        def begin(new: NewMember, initial_cluster: str) -> None:
            start = _start_of(call, view, new, initial_cluster, command_lines)
            form = call.text("start")
            text = start.text(form)
            starts[new.name] = text
            operation.say(f"Start {new.name}, with an empty data directory:\n\n{text}")
            if start_file.name:
                replace_file(start_file, text.encode())
                operation.say(f"This is in {start_file} too.")
            if _EMULATED not in flags_of(start.extra_flags):
                version = min(_versions(view)).short
                operation.say(f"If it is a member of Kvorum, add --{_EMULATED}={version}.")
            if form == "pod" and not call.text("image"):
                operation.say(f"If its node cannot get {start.image}, name another with --image.")
            if start.lacks_certificates(form):
                operation.say(
                    "It speaks TLS: add the flags for certificates that the other members have "
                    "(--cert-file, --peer-cert-file and so on)."
                )

        join_s_max = call.flag_set.values.get("wait", JOIN_NS) / NS
        changer = Changer(operation.client, begin, operation.say, join_s_max)
        view = await changer.take(steps)
        operation.result({"steps": texts, "starts": starts, **document_of(view)}, text_of(view))
        if view.check_well():
            raise CommandError(Outcome.FAILED, None)

    run_operation(call, work)


def _versions(view: ClusterView) -> list[Version]:
    return [parse_version(one.status.version) for one in view.members if one.status is not None]


def _starts_kvorum(call: Call, command_lines: Sequence[Sequence[str]]) -> bool:
    """Whether the new member is known to be Kvorum; stock etcd refuses Kvorum's own flags."""
    if call.text("start") == "pod" and not call.text("image"):
        return any(map(is_kvorum, command_lines))
    if call.text("start") == "systemd" and call.text("bin") == BIN:
        return True
    return all(map(is_kvorum, command_lines))


def _start_of(
    call: Call,
    view: ClusterView,
    new: NewMember,
    initial_cluster: str,
    command_lines: Sequence[Sequence[str]],
) -> Start:
    versions = _versions(view)
    inherited = inherited_flags(command_lines)
    version, image = max(versions), f"{STOCK_IMAGE}:{max(versions)}-0"
    if _starts_kvorum(call, command_lines):
        version, image = min(versions), image_name(min(versions))
        inherited[_EMULATED] = version.short
    given = flags_of(call.words_to_pass_on)
    flags = [f"--{name}={value}" for name, value in inherited.items() if name not in given]
    client_urls = call.flag_set.values.get("client-url")
    return Start(
        name=new.name,
        peer_urls=new.peer_urls,
        client_urls=tuple(client_urls or map(client_url_beside, new.peer_urls)),
        initial_cluster=initial_cluster,
        data_dir=call.text("data-dir"),
        extra_flags=(*flags, *call.words_to_pass_on),
        bin=call.text("bin"),
        image=call.text("image") or image,
        is_36=version >= Version(3, 6),
    )


def _words(call: Call, usage: str) -> Sequence[str]:
    words = call.own_words
    if len(words) != 1 or not words[0]:
        raise CommandError(Outcome.WRONG_USE, usage)
    return words


def _new_member(name: str, urls: Sequence[str]) -> NewMember:
    if not name or {*name} & {*"=,"}:  # `--initial-cluster` has these between names and URLs
        raise CommandError(Outcome.WRONG_USE, f"{name!r} cannot be the name of a member")
    for url in urls:
        if "://" not in url:
            text = f"peer URL of {name}: write http:// or https:// before {url}"
            raise CommandError(Outcome.WRONG_USE, text)
    try:
        return NewMember(name, check_urls(urls))
    except ConfigError as error:
        raise CommandError(Outcome.WRONG_USE, f"peer URL of {name}: {error}") from None
