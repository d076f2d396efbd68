import os
from types import SimpleNamespace

import fsspec
import pytest

from kvorum.errors import ConfigError
from kvorum.ops.backup.stores import remote, sftp
from kvorum.ops.backup.stores.errors import StoreError, translate_store_errors
from kvorum.ops.backup.stores.remote import _use_proxy, library_options
from kvorum.ops.backup.stores.store import open_store, place_of
from kvorum.ops.backup.stores.url import StoreUrl
from tests.support.cases import for_each
from tests.support.packages import uninstall
from tests.support.servers import free_port


def test_azure_cli_variables_count_unless_adlfs_has_an_account(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("AZURE_STORAGE_ACCOUNT_NAME", raising=False)
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT", "account")
    monkeypatch.setenv("AZURE_STORAGE_KEY", "dummy")
    options = library_options("az://backups/etcd")
    assert (options["account_name"], options["account_key"]) == ("account", "dummy")
    assert "account_key" not in library_options("abfs://backups@other.dfs.core.windows.net/etcd")
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_NAME", "other")
    assert "account_key" not in library_options("az://backups/etcd")


@pytest.mark.parametrize(
    ("module", "url", "extra"),
    [
        ("fsspec", "s3://backups/etcd", "backup-s3"),
        ("paramiko", "sftp://localhost/a", "backup-sftp"),
    ],
)
def test_missing_package_hint_installs_from_source_directory(
    module: str, url: str, extra: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    uninstall(monkeypatch, sftp if module == "paramiko" else remote, module)
    with pytest.raises(ConfigError, match=rf"pip install '\.\[{extra}\]'"):
        open_store(url, may_be_down=True)


def test_rejected_settings_are_usage_error_unless_store_may_be_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def reject(*_: object, **__: object) -> None:
        raise ValueError("no account")

    with monkeypatch.context() as patch:
        patch.setattr(fsspec.get_filesystem_class("memory"), "__init__", reject)
        with pytest.raises(ConfigError, match="no account"):
            open_store("memory://rejected")
        store = open_store("memory://rejected", may_be_down=True)
        with pytest.raises(StoreError, match="no account"):
            store.names()
    assert store.names() == []


@pytest.mark.parametrize(
    ("variables", "proxy"),
    [
        ({}, None),
        ({"HTTP_PROXY": "http://proxy:3128"}, None),
        ({"HTTPS_PROXY": "http://proxy:3128"}, "http://proxy:3128"),
        ({"https_proxy": "proxy:3128"}, "http://proxy:3128"),
        ({"HTTPS_PROXY": "http://proxy:3128", "NO_PROXY": ".googleapis.com"}, None),
    ],
    ids=str,
)
def test_gcs_follows_the_proxy_variables(variables, proxy, monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    files = SimpleNamespace(base="https://storage.googleapis.com/storage/v1/", session_kwargs={})
    _use_proxy(files)
    assert files.session_kwargs == ({"proxy": proxy} if proxy else {})


def test_password_of_a_proxy_is_in_no_error() -> None:
    store = translate_store_errors(StoreUrl("gs://backups"), "list")
    with pytest.raises(StoreError, match="url='http://proxy:3128'"), store:
        raise OSError("403, message='Forbidden', url='http://me:sesame@proxy:3128'")


def test_bug_is_not_reported_as_a_failure_of_the_store() -> None:
    with pytest.raises(AttributeError), translate_store_errors("store", "list"):
        raise AttributeError


@for_each("scheme", ["ftp", "sftp", "simplecache::ftp", "unknown"])
@for_each("password", ["sesame", "sesame/x", "x@sesame", "sesame%2Fx", "sesame#:"])
def test_password_in_a_url_is_in_no_error(scheme, password):
    url = f"{scheme}://127.0.0.1:{password}@127.0.0.1:{free_port()}/dir"
    with pytest.raises((ConfigError, StoreError)) as caught:
        open_store(url).names()
    assert "sesame" not in str(caught.value)


@for_each(
    "url",
    [
        "sftp://127.0.0.1:{port}/sesame@127.0.0.1/dir",
        "me:sesame@127.0.0.1:/dir",
        "sftp:/me:sesame@127.0.0.1/dir",
        "sftp//me:sesame@127.0.0.1/dir",
        "http://127.0.0.1:{port}/dir?sig=sesame",
        "http://127.0.0.1:{port}/dir?a=sesame@b&sig=sesame%2B",
    ],
)
def test_secret_in_an_undocumented_form_of_url_is_in_no_error(url):
    with pytest.raises((ConfigError, StoreError)) as caught:
        open_store(url.format(port=free_port())).names()
    assert "sesame" not in str(caught.value)


def test_store_with_a_password_is_shown_masked_and_opened_unmasked(tmp_path):
    url = f"memory://me:sesame@host{tmp_path}"
    fsspec.filesystem("memory").pipe(f"{url}/file", b"")
    store = open_store(url)
    assert store.url == url.replace("sesame", "***")
    assert (store.names(), place_of(store)) == (["file"], url.encode())
    assert open_store("memory://me@host:21/a@b").url == "memory://me@host:21/a@b"
