"""The subcommands of `kvorum pki`."""
