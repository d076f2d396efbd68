"""The programs that the last release shows in its README, docs and examples run on today's code."""

import re
import textwrap
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path

import pytest

from kvorum import Etcd
from tests.support.certificates import Certificates
from tests.support.examples import started
from tests.support.releases import TODAY, Release
from tests.support.servers import Server, free_port, start_server

pytestmark = pytest.mark.extended

# A fragment with a bare `await` continues a page that has a client, and a key to read.
AROUND_FRAGMENT = """
from kvorum.client import Client

async def main():
    async with Client(["127.0.0.1:2379"]) as client:
        await client.kv.put(b"counter", b"1")
{}
"""
USE_FIXTURE = """
async def test_fixture(etcd):
    from kvorum.client import Client
    async with Client([etcd]) as client:
        await client.kv.put(b"key")
"""
CONTINUED_PAGES = ("guide.md", "testing.md")
"""Their blocks are one program."""
EXAMPLES = {
    "backup.py": (["{folder}", "{endpoint}"], r".*/etcd-.*\.db"),
    "election.py": (["one", "{endpoint}"], "one leads"),
    "embedded.py": (["{folder}/data"], "start 1 at http://.*"),
    "list_and_watch.py": (["pods/", "{endpoint}"], "listed 0 keys|watching"),
    "lock.py": (["2", "{endpoint}"], "done"),
    "service.py": (["one", "{endpoint}"], "one starts"),
    "watch.py": (["jobs/", "{endpoint}"], "watching"),
    "web.py": (["0", "{endpoint}"], "INFO: +Application startup complete."),
}
"""The arguments of each program, and the first line that it prints after `STARTING`."""
STARTING = re.compile("INFO: +(Started server process|Waiting for application startup)")


@pytest.fixture
def server() -> Iterator[Server]:
    with start_server() as running:
        yield running


def run_block(code: str, server: Server, folder: Path) -> None:
    """Run a block of Python from a page, with local addresses and paths in place of its own."""
    if re.search(r"^(\S.*\bawait\b|await\b|async with\b)", code, re.MULTILINE):
        code = AROUND_FRAGMENT.format(textwrap.indent(code, " " * 8))
    embeds_member = "Member(" in code
    code = re.sub(
        r"\d+\.\d+\.\d+\.\d+:[1-9]\d*",
        lambda _: f"127.0.0.1:{free_port()}" if embeds_member else server.target,
        code.replace("/var/lib/", ""),
    )
    code = re.sub(r"\b10\.0\.0\.\d+", server.target, code)
    arguments = ["test_block.py"]
    if "@pytest.fixture\nasync def etcd(" in code:
        code += USE_FIXTURE
    if "def test_" in code:
        arguments = ["-m", "pytest", "--asyncio-mode=auto", "--basetemp=tmp", *arguments]
    elif "async def main" in code and "asyncio.run" not in code:
        code += "\nimport asyncio\nasyncio.run(main())\n"
    if "from_env" in code:
        code = f"import os\nos.environ['ETCDCTL_ENDPOINTS'] = {server.target!r}\n{code}"
    folder.mkdir()
    if "TlsOptions" in code:
        certificates = Certificates(folder / "pki")
        for name, path in zip(
            ("ca.crt", "app.crt", "app.key"), (certificates.ca, *certificates.client), strict=True
        ):
            (folder / name).symlink_to(path)
    (folder / "test_block.py").write_text(code)
    TODAY.python(*arguments, cwd=folder)


def test_python_blocks_of_readme_and_docs_run(
    last_release: Release, server: Server, tmp_path: Path
) -> None:
    pages = [last_release.folder / "README.md", *sorted(last_release.folder.glob("docs/**/*.md"))]
    blocks = []
    for page in pages:
        if page.parent.name != "internals":
            codes = re.findall(r"```python\n(.*?)```", page.read_text(), re.DOTALL)
            blocks += ["\n".join(codes)] if page.name in CONTINUED_PAGES else codes
    assert len(blocks) >= 3
    with Etcd(server.target, encoding=None, timeout_s=30) as etcd, etcd.watch_prefix("") as events:
        for number, code in enumerate(blocks):
            run_block(code, server, tmp_path / str(number))
        end = etcd.put("end", "")
        written = [event.key for event in takewhile(lambda event: event.revision < end, events)]
    # A block that only defines a function would pass without having run.
    locks = set(re.findall(r'\.(?:lock|election)\(b?"(.*?)"', "".join(blocks)))
    assert "job" in locks
    assert locks <= {key.rpartition(b"/")[0].decode() for key in written}


def test_etcdctl_session_of_readme_prints_the_same(last_release: Release, server: Server) -> None:
    readme = (last_release.folder / "README.md").read_text()
    session = re.findall(r"^\$ \S*etcdctl (.*)\n((?:[^$`].*\n)+)", readme, re.MULTILINE)
    assert session
    for command, output in session:
        assert TODAY.run("etcdctl", f"--endpoints={server.target}", *command.split()) == output


def test_example_programs_run(last_release: Release, server: Server, tmp_path: Path) -> None:
    for path in sorted(last_release.folder.glob("examples/*.py")):
        templates, first_line = EXAMPLES[path.name]
        arguments = [one.format(folder=tmp_path, endpoint=server.target) for one in templates]
        with started(str(path), *arguments) as program:
            line = next(one for one in iter(program.line, None) if not STARTING.match(one))
            assert re.fullmatch(first_line, line), path.name
