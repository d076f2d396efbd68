"""What a store holds and can restore. `layout` defines chains, and `lineage` lineages."""
