"""Work on one member at a time: the rolling operation, its journal, and defragmentation."""
