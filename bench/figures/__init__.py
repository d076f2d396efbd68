"""The figures of the README and of docs/internals/performance.md."""
