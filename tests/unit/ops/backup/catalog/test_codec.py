import io
import random
import subprocess
from itertools import product
from pathlib import Path
from shutil import which

import pyrage
import pytest
import zstandard
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from kvorum.errors import ConfigError, CorruptionError
from kvorum.ops.backup.catalog.codec import BLOCK_BYTES, Packer, Unpacker
from tests.support.programs import run_program, run_python

CONTENT = b"some rows, " * 100_000


@pytest.fixture
def key(tmp_path: Path) -> tuple[str, Path]:
    """A pair as `age-keygen` makes it: the public key, and the file with the private one."""
    identity = pyrage.x25519.Identity.generate()
    path = tmp_path / "key.txt"
    path.write_text(f"# public key: {identity.to_public()}\n{identity}\n")
    return str(identity.to_public()), path


def unpacked(packed: bytes, name: str, *identities: Path) -> bytes:
    target = io.BytesIO()
    Unpacker(identities).unpack(name, io.BytesIO(packed), target)
    return target.getvalue()


def test_pack_round_trips(key: tuple[str, Path]) -> None:
    recipient, path = key
    for packer in (Packer(), Packer([recipient])):
        packed = packer.pack_bytes(CONTENT)
        assert len(packed) < len(CONTENT) / 100
        assert unpacked(packed, f"x{packer.suffix}", path) == CONTENT


@pytest.mark.parametrize("size", [0, 1, BLOCK_BYTES, 2 * BLOCK_BYTES + 1])
def test_files_of_0_9_0_are_read_and_the_reverse(size: int, key: tuple[str, Path]) -> None:
    """It packed with the package `zstandard`."""
    content = random.Random(size).randbytes(size // 3).ljust(size, b"\0")
    old = io.BytesIO()
    zstandard.ZstdCompressor(level=3, write_checksum=True).copy_stream(io.BytesIO(content), old)
    encrypted = pyrage.encrypt(old.getvalue(), [pyrage.x25519.Recipient.from_str(key[0])])
    assert unpacked(old.getvalue(), "x.zst") == content
    assert unpacked(encrypted, "x.zst.age", key[1]) == content
    new = Packer().pack_bytes(content)
    assert zstandard.get_frame_parameters(new).has_checksum
    assert zstandard.ZstdDecompressor().stream_reader(new).read() == content


def test_all_frames_are_read_and_a_partial_one_is_damage() -> None:
    frame = Packer().pack_bytes(CONTENT)
    assert unpacked(frame * 2, "x.zst") == CONTENT * 2
    for packed in (b"", frame[:-1], frame + frame[:9], frame + b"not a frame"):
        with pytest.raises(CorruptionError):
            unpacked(packed, "x.zst")


@pytest.mark.slow
def test_without_zstd_only_commands_that_need_it_fail(tmp_path: Path) -> None:
    program = "import sys; sys.modules['_zstd'] = None; from kvorum.cli.kvorum import main; main()"
    listed = run_python("-c", program, "backup", "--list", f"--store={tmp_path}")
    assert listed.stdout == "no complete backup\n"
    verified = run_python("-c", program, "backup", "--verify", f"--store={tmp_path}")
    assert verified.returncode != 0
    assert verified.stderr.startswith("Error: backups need compression.zstd, which this Python")


@pytest.mark.skipif(which("zstd") is None, reason="no zstd")
@pytest.mark.integration
def test_zstd_tool_reads_packed_file() -> None:
    words = ["zstd", "--decompress", "--stdout"]
    done = run_program(*words, input=Packer().pack_bytes(CONTENT), check=True, text=False)
    assert done.stdout == CONTENT


@pytest.mark.skipif(which("age") is None, reason="no age")
@pytest.mark.integration
def test_age_tool_reads_encrypted_file(key: tuple[str, Path]) -> None:
    recipient, path = key
    packed = Packer([recipient]).pack_bytes(CONTENT)
    words = ["age", "--decrypt", "--identity", str(path)]
    done = subprocess.run(words, input=packed, capture_output=True, check=True, timeout=30)
    assert unpacked(done.stdout, "x.zst") == CONTENT


@pytest.mark.parametrize("kind", ["age", "ssh"])
def test_key_file_must_be_utf8(kind: str, key: tuple[str, Path]) -> None:
    recipient, path = key
    text = path.read_text().partition("\n")[2]
    if kind == "ssh":
        pair = Ed25519PrivateKey.generate()
        recipient = pair.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
        text = pair.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()).decode()
    packed = Packer([recipient]).pack_bytes(b"rows")
    encodings = "utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"
    for encoding, mark, line_end in product(encodings, ("", "\ufeff"), ("\n", "\r\n")):
        path.write_bytes((mark + text.replace("\n", line_end)).encode(encoding))
        if encoding == "utf-8":
            assert unpacked(packed, "x.zst.age", path) == b"rows"
        else:
            with pytest.raises(ConfigError, match="is not UTF-8; save it as UTF-8"):
                unpacked(packed, "x.zst.age", path)


def test_wrong_key_is_rejected(key: tuple[str, Path], tmp_path: Path) -> None:
    packed = Packer([key[0]]).pack_bytes(CONTENT)
    other = tmp_path / "other.txt"
    other.write_text(str(pyrage.x25519.Identity.generate()))
    with pytest.raises(ConfigError, match="encrypted for another key"):
        unpacked(packed, "x.zst.age", other)
    with pytest.raises(ConfigError, match="--age-identity"):
        unpacked(packed, "x.zst.age")


def test_damaged_file_is_rejected(key: tuple[str, Path]) -> None:
    for packer in (Packer(), Packer([key[0]])):
        packed = bytearray(packer.pack_bytes(CONTENT))
        packed[-20] ^= 1
        with pytest.raises(CorruptionError):
            unpacked(bytes(packed), f"x{packer.suffix}", key[1])


def test_invalid_keys_are_rejected(key: tuple[str, Path], tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="not an age public key"):
        Packer(["age1nonsense"])
    (tmp_path / "empty").touch()
    with pytest.raises(ConfigError, match="has no private key"):
        Unpacker([tmp_path / "empty"])
    with pytest.raises(ConfigError, match="no such file"):
        Unpacker([tmp_path / "missing"])


@pytest.mark.parametrize(
    "content",
    ["# created: today\nAGE-SECRET-KEY-1HIDDEN", "-----BEGIN OPENSSH PRIVATE KEY-----\nHIDDEN"],
)
def test_key_file_as_recipient_is_rejected_and_not_echoed(content: str) -> None:
    with pytest.raises(ConfigError, match="has a private key") as raised:
        Packer([content])
    assert "HIDDEN" not in str(raised.value)
