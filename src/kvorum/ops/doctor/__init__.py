"""`kvorum doctor`: health checks of a cluster or a data directory, with remediations.

`evidence` queries the members, `checks` turns the responses into `findings`, and `bundle` packs
both for a bug report. `directory` checks a stopped member.
"""
