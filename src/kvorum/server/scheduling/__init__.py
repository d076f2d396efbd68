"""Decides when work runs on the event loop. See docs/internals/scheduling.md.

time_budget     the one scheduler: long work runs in steps, in fair shares
inline_reads    answers a read at once, or turns it into a `LongRead`
long_reads      runs those in the time budget, within a memory budget
long_response   their result, which its receiver releases
steps           long lists in the time budget
fair_semaphore  a lock whose waiters take turns by client
"""
