"""The invariants, each tested at the moment that it is relied on."""
