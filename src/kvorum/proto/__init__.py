"""etcd's protobuf messages, versions and key ranges."""
