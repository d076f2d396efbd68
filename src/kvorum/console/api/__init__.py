"""The console's API: a module per view. A handler takes a `Call` and yields JSON documents."""
