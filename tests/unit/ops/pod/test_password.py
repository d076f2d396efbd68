from kvorum.ops.pod.password import FILE_VARIABLE, find_password_file, read_password


def test_password_is_the_variable_s_only_without_a_readable_file(tmp_path, monkeypatch):
    warnings = []

    def read():
        return read_password(find_password_file(warnings.append))

    monkeypatch.setenv("ETCDCTL_PASSWORD", "at the start")
    assert (read(), len(warnings)) == ("at the start", 0)
    monkeypatch.setenv(FILE_VARIABLE, str(tmp_path / "password"))
    assert (read(), len(warnings)) == ("at the start", 1)
    (tmp_path / "password").write_text("now")
    assert (read(), len(warnings)) == ("now", 1)
