"""All that the layers above know of a member.

`clients` and `peers` say what may be asked. `proposal` and `long_reads` are answers to come.
"""
