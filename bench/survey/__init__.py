"""The cost of each feature, beside stock etcd: `python -m bench.survey`."""
