"""Rolling upgrades, and migrations between stock etcd and Kvorum."""
