"""The process itself: its clocks, threads, child processes, garbage collection and shutdown."""
