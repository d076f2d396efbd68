"""The simulated machines: their CPUs, disks and network."""
