"""etcdctl, the command-line client, with stock's output, exit codes and error texts.

tests/interop/test_etcdctl_*.py compares them with stock etcdctl 3.5.1 and 3.6;
docs/reference/etcdctl.md covers where those two differ. Deliberate differences from both:

- help and usage are worded differently; fatal log lines have no Go stack trace
- txn: lease comparisons work and an unknown operator is an error (stock panics on both)
- txn: `-h` in an operation is an error (stock hangs)
- txn, watch -i: a single-quoted string is one argument (stock truncates it or panics)
- ETCDCTL_COMMAND_TIMEOUT applies to every command (stock reads it too late for some)
- lock, elect: the session's lease is revoked on exit (stock lets it expire)
- alarm disarm -w fields prints the disarmed alarms (stock panics)
- a failed write to stdout exits with code 6 (stock ignores it)
- auth enable succeeds if the role root exists but is not granted to the user root
- user add, passwd: --interactive=false reads the whole line, and rejects an empty one
- a user name or password that is not UTF-8 is an error (stock sends it)
- passwords and tokens are never logged (stock prints them with --debug)
- --discovery-srv uses the name server in KVORUM_DNS_SERVER (address:port), if set
"""

from kvorum.cli.etcdctl.program import main

__all__ = ["main"]
