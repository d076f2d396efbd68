"""`etcdctl endpoint status` and `endpoint hashkv`."""

from kvorum.cli.etcdctl.display import Display, EndpointHash, EndpointStatus
from kvorum.cli.etcdctl.steps import Call, Steps, endpoints_of, learn_version
from kvorum.cli.etcdctl.unary import run_steps
from kvorum.cli.etcdctl.wire import HASH_KV, STATUS
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.pflag import INT64
from kvorum.cli.shared.settings import Settings, load_settings
from kvorum.cli.shared.stdio import write_error
from kvorum.client.errors import describe
from kvorum.errors import WireError


@command("status", "", "Show the status of each endpoint")
def status(call: Context) -> None:
    def steps(settings: Settings, display: Display) -> Steps[None]:
        statuses, failed = [], False
        for endpoint in (yield from endpoints_of(call, settings)):
            try:
                response = yield Call(STATUS, endpoint=endpoint)
            except WireError as error:
                failed = True
                write_error(
                    f"Failed to get the status of endpoint {endpoint} ({describe(error)})\n"
                )
            else:
                statuses.append(EndpointStatus(endpoint, response))
        display.endpoint_status(statuses)
        if failed:
            raise CommandError(Exit.ERROR, text=None)

    run_steps(load_settings(call), steps)


@command("hashkv", "", "Show the KV history hash of each endpoint")
@flag("rev", INT64, 0, "hash up to this revision (0 means the current revision)")
def hash_kv(call: Context) -> None:
    def steps(settings: Settings, display: Display) -> Steps[None]:
        hashes, failure = [], None
        for endpoint in (yield from endpoints_of(call, settings)):
            try:
                response = yield Call(HASH_KV, {"revision": call.get_int("rev")}, endpoint=endpoint)
            except WireError as error:
                failure = error
                write_error(f"Failed to get the hash of endpoint {endpoint} ({describe(error)})\n")
            else:
                hashes.append(EndpointHash(endpoint, response))
                yield from learn_version(display, "table", endpoint=endpoint)
        display.endpoint_hash_kv(hashes)
        if failure is not None:
            raise CommandError(Exit.ERROR, describe(failure))

    run_steps(load_settings(call), steps)
