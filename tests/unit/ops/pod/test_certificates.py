import pytest

from kvorum.ops.errors import OperationError
from kvorum.ops.pod import kubernetes
from kvorum.ops.pod.certificates import issue_secrets


def test_deleted_ca_is_not_replaced_under_the_members(monkeypatch, tmp_path_factory):
    stored = {}

    def write(kind, name, version, data):
        stored[f"secrets/{name}"] = {"data": data}

    def issue():
        issue_secrets("db", ["db"], tmp_path_factory.mktemp("work"))

    monkeypatch.setattr(kubernetes, "read", lambda path: stored.get(path, {}))
    monkeypatch.setattr(kubernetes, "write", write)
    issue()
    del stored["secrets/db-ca"]
    before = dict(stored)
    with pytest.raises(OperationError, match="restore the Secret db-ca, or delete db-member"):
        issue()
    assert stored == before

    del stored["secrets/db-member"]
    issue()
    assert len({secret["data"]["ca.crt"] for secret in stored.values()}) == 1
