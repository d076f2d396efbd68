"""How a member is started on its machine: its command line, and its static Pod."""
