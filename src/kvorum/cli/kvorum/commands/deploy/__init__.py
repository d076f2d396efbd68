"""The subcommands of `kvorum deploy`."""
