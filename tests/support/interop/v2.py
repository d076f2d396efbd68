"""Requests to the v2 API of stock etcd."""

import json
import urllib.error
import urllib.request


def v2(member, method, data=None):
    request = urllib.request.Request(f"{member.client_url}/v2/keys/net", data, method=method)
    with urllib.request.urlopen(request, timeout=30) as response:
        return json.load(response)["node"].get("value")
