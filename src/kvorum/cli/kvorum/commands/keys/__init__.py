"""The subcommands of `kvorum keys`."""
