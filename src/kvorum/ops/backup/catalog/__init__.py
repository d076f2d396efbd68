"""What a store holds: its layout and formats, its lineages, and what can be restored."""
