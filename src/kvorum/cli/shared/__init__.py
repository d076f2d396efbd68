"""The command-line framework of etcdctl, etcdutl and kvorum.

cobra, pflag        commands and flags, with the behavior and error texts of Go's libraries
program, helptext   the entry point; help output
grid, log           tables and log lines in stock etcd's formats
stdio, exits        binary standard streams; exit codes
interrupts          signal handling and cleanup
progress, console   progress bars and the console logger
completion, shells  shell completion

Scripts call these programs in loops, and imports dominate a run. The modules that every command
needs (cobra, pflag, program, stdio, exits) therefore do not load `typing` and `dataclasses`, which
take longer to import than all of them. See docs/internals/hot-path.md.
"""
