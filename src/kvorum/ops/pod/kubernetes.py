"""Blocking requests to the Kubernetes API, as the Pod's service account."""

import json
import os
import secrets
from contextlib import closing
from http.client import HTTPException
from pathlib import Path
from typing import Any

from kvorum.client import TlsOptions
from kvorum.client.calls.http import http_connection
from kvorum.ops.errors import OperationError

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


def namespace() -> str:
    return (ACCOUNT / "namespace").read_text()


def request(method: str, path: str, body: object = None, group: str = "api/v1") -> dict[str, Any]:
    """Return the response; {} for a GET of a missing object. Raises OperationError."""
    host, port = (os.environ.get(f"KUBERNETES_SERVICE_{part}", "") for part in ("HOST", "PORT"))
    url = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    path, tls = f"/{group}/namespaces/{namespace()}/{path}", TlsOptions(ca_file=ACCOUNT / "ca.crt")
    form = "apply-patch+yaml" if method == "PATCH" else "json"
    try:
        token = (ACCOUNT / "token").read_text()  # the kubelet renews it
        headers = {"Authorization": f"Bearer {token}", "Content-Type": f"application/{form}"}
        with closing(http_connection(url, tls, verify=True, timeout_s=3)) as connection:
            connection.request(method, path, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            document: dict[str, Any] = json.load(response)
    except (OSError, HTTPException, ValueError) as error:
        raise OperationError(f"the Kubernetes API at {url} has failed: {error}") from None
    if response.status >= 300 and (method, response.status) != ("GET", 404):
        raise OperationError(f"the Kubernetes API has answered: {document.get('message')}")
    return document if response.status < 300 else {}


def write(kind: str, name: str, version: str, data: dict[str, str]) -> None:
    """Replace a ConfigMap or Secret if it is still at `version`, or still missing if that is ""."""
    # RBAC cannot limit a POST to one name, so server-side apply creates the object. It fails if
    # another field manager, which here is any other request, has set a key to another value.
    path = f"{kind.lower()}s/{name}?fieldManager={secrets.token_hex(8)}"
    metadata = {"name": name, "resourceVersion": version}
    body = {"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": data}
    request("PUT" if version else "PATCH", path, body)
