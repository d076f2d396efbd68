"""The peer protocol (etcd's rafthttp): Raft transport and the peer HTTP API."""
