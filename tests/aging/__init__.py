"""A soak that ages a cluster by events, not by hours: docs/internals/performance.md, "Aging"."""
