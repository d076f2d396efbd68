"""The subcommands of `kvorum member`."""
