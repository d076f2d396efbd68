"""`kvorum console`: a web UI for any etcd cluster. It needs the extra `console`.

`server` listens, `guard` decides who is answered, and `app` routes to the handlers in `api`, which
turn the results of `kvorum.ops` into JSON. The page in `static` is served as it is written.
"""
