"""Every mix of stock etcd and Kvorum at equal or adjacent versions; see `tests.support.mixes`."""
