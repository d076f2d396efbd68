"""Blocking requests to the Kubernetes API, as the Pod's service account and in its namespace."""

import json
import os
import secrets
from collections.abc import Sequence
from contextlib import closing
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final

from kvorum.client import TlsOptions
from kvorum.client.calls.http import http_connection
from kvorum.ops.operation.errors import OperationError

ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
TIMEOUT_S: Final = 3.0
_CORE: Final = "api/v1"


def namespace() -> str:
    return (ACCOUNT / "namespace").read_text().strip()


def read(path: str, group: str = _CORE) -> dict[str, Any]:
    """Return an object, or {} if it is missing. Raises OperationError."""
    return _request("GET", group, path, form="json", body=None)


def write(
    kind: str, name: str, version: str, data: dict[str, str], drop_annotations: Sequence[str] = ()
) -> str:
    """Set keys of a ConfigMap or Secret, and return its new version. Other keys stay.

    Raises:
        OperationError: also if it is no longer at `version`, or no longer missing if that is "".
    """
    metadata: dict[str, object] = {"name": name, "resourceVersion": version}
    if version:
        form, manager = "merge-patch+json", "kvorum"
        if drop_annotations:
            metadata["annotations"] = dict.fromkeys(drop_annotations)
    else:
        # RBAC cannot limit a POST to one name, so server-side apply creates the object. It fails if
        # another field manager, which here is any other request, has set a key to another value.
        form, manager = "apply-patch+yaml", secrets.token_hex(8)
    body = {"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": data}
    path = f"{kind.lower()}s/{name}?fieldManager={manager}"
    stored = _request("PATCH", _CORE, path, form, json.dumps(body))
    return str(stored["metadata"]["resourceVersion"])


def _request(method: str, group: str, path: str, form: str, body: str | None) -> dict[str, Any]:
    """Return the JSON response. `form` is the body's media type, after `application/`."""
    host = os.environ.get("KUBERNETES_SERVICE_HOST", "")
    port = os.environ.get("KUBERNETES_SERVICE_PORT", "")
    url = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    path = f"/{group}/namespaces/{namespace()}/{path}"
    tls = TlsOptions(ca_file=ACCOUNT / "ca.crt")
    try:
        token = (ACCOUNT / "token").read_text()  # the kubelet renews it
        headers = {"Authorization": f"Bearer {token}", "Content-Type": f"application/{form}"}
        with closing(http_connection(url, tls, verify=True, timeout_s=TIMEOUT_S)) as connection:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            document: dict[str, Any] = json.load(response)
    except (OSError, HTTPException, ValueError) as error:
        raise OperationError(f"the Kubernetes API at {url} has failed: {error}") from None
    if (method, response.status) == ("GET", 404):
        return {}
    if response.status >= 300:
        raise OperationError(f"the Kubernetes API has answered: {document.get('message')}")
    return document
