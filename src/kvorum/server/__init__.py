"""One member: replication, the apply loop, maintenance, and the API that `rpc` and `peer` call."""
