"""The output and the log of a start, before the member exists."""

import json

import pytest

from kvorum.cli.etcd.prepare import log_start_failure, prepare
from kvorum.logs.line_queue import flush_logs
from kvorum.logs.logger import Event, Level, Logger


def read_output(capfd: pytest.CaptureFixture[str]):
    flush_logs()  # as the exit does
    return capfd.readouterr()


def lines(text: str) -> list[tuple[str, str]]:
    return [(line["level"], line["msg"]) for line in map(json.loads, text.splitlines())]


def exit_code(argv: list[str], environ: dict[str, str]) -> int:
    with pytest.raises(SystemExit) as caught:
        prepare("etcd", argv, environ)
    return caught.value.code


def test_start_is_logged_with_its_arguments(capfd: pytest.CaptureFixture[str]) -> None:
    config, log = prepare("etcd", ["--name=a"], {"ETCD_DISCOVERY_PASSWORD": ""})
    log.close()
    captured = read_output(capfd)
    assert config.name == "a"
    assert captured.out == ""
    assert lines(captured.err) == [
        ("info", "Running: "),
        ("warn", "'data-dir' was empty; using default"),
    ]
    assert json.loads(captured.err.splitlines()[0])["args"] == ["etcd", "--name=a"]


def test_logger_follows_configuration(capfd: pytest.CaptureFixture[str]) -> None:
    prepare("etcd", ["--log-outputs=stdout", "--log-format=console", "--data-dir=x"], {})
    captured = read_output(capfd)
    assert captured.err == ""
    assert captured.out.endswith(
        '\tRunning: \t{"args":["etcd","--log-outputs=stdout",'
        '"--log-format=console","--data-dir=x"]}\n'
    )


def test_invalid_config_exits_1(capfd: pytest.CaptureFixture[str]) -> None:
    assert exit_code(["--listen-client-urls=http://127.0.0.1:1"], {}) == 1
    assert lines(read_output(capfd).err) == [
        ("info", "Running: "),
        ("warn", "failed to verify flags"),
        ("warn", "advertise client URLs are not set"),
    ]


def test_unopenable_log_exits_1(capfd: pytest.CaptureFixture[str]) -> None:
    assert exit_code(["--log-outputs=/nonexistent/x.log"], {}) == 1
    last = json.loads(read_output(capfd).err.splitlines()[-1])
    assert last["error"] == (
        'couldn\'t open sink "/nonexistent/x.log": open /nonexistent/x.log: '
        "no such file or directory"
    )


def test_invalid_flag_exits_2_without_log_line(capfd: pytest.CaptureFixture[str]) -> None:
    assert exit_code(["--nosuch"], {}) == 2
    assert read_output(capfd).err.startswith("flag provided but not defined: -nosuch\nUsage:\n")


def test_version_is_printed_on_stdout(capfd: pytest.CaptureFixture[str]) -> None:
    assert exit_code(["--version"], {}) == 0
    captured = read_output(capfd)
    assert captured.out.startswith("etcd Version: ")
    assert captured.err == ""


def test_shadowed_variable_is_fatal(capfd: pytest.CaptureFixture[str]) -> None:
    assert exit_code(["--name=a"], {"ETCD_NAME": "b"}) == 1
    (line,) = map(json.loads, read_output(capfd).err.splitlines())
    assert (line["level"], line["environment-variable"]) == ("fatal", "ETCD_NAME")


def test_failed_start_logs_stocks_two_lines() -> None:
    seen: list[Event] = []
    error = OSError("listen tcp 127.0.0.1:2380: bind: address already in use")
    assert log_start_failure(Logger(seen.append), error) == 1
    assert [(event.level, event.message) for event in seen] == [
        (Level.WARN, "failed to start etcd"),
        (Level.FATAL, "discovery failed"),
    ]
    assert {str(event.fields["error"]) for event in seen} == {str(error)}


def test_os_error_is_logged_without_python_wording() -> None:
    seen: list[Event] = []
    log_start_failure(Logger(seen.append), NotADirectoryError(20, "Not a directory", "/a/wal"))
    assert [dict(one.fields)["error"] for one in seen] == ["/a/wal: not a directory"] * 2
