"""Has a member start on many images of a disk, each of another moment."""

from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from random import Random
from shutil import rmtree
from typing import Any

from tests.robustness.power_loss.file_versions import File
from tests.robustness.power_loss.images import Disk, Folder
from tests.robustness.power_loss.loads import Promises
from tests.robustness.power_loss.operations import RENAME, Operation, read_operations
from tests.robustness.power_loss.starting import problem_of
from tests.support.seeds import SEED

JUST_AFTER = 20  # operations


def bad_images(
    promises: Promises, folder: Path, settings: dict[str, Any], count: int
) -> Iterator[str]:
    """Let the power fail `count` times once there are promises.

    The member has ended.

    Yields:
        What is wrong, for each start that is not as it should be.

    Args:
        promises: what clients were told, and the disk.
        folder: the member's data directory on it.
        settings: of the member; see `kvorum.embed.Config`.
        count: of images.
    """
    disk, target = promises.disk, promises.disk.base / "image"
    rng = Random(SEED)
    steps = list(read_operations(disk.log))
    state, done = Disk(), 0
    with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as process:
        for number in draw_cuts(steps, promises.first_moment, count, rng):
            for step in steps[done : number + 1]:
                state.take(step)
            done = number + 1
            seed = rng.randrange(2**32)
            state.write_image(target, Random(seed))
            data = target / folder.relative_to(disk.folder)
            promised = promises.at(steps[number].end)
            problem = process.submit(problem_of, data, settings, promised).result()
            rmtree(target)
            if problem:
                kept = disk.base / f"bad-{number}-{seed}"
                state.write_image(kept, Random(seed))  # the start has changed it
                yield f"{kept}, cut after operation {number}: {problem}"
    for step in steps[done:]:
        state.take(step)
    # Images mean something only if nothing is missing in the record.
    for path in differences(state.root, disk.folder):
        yield f"{path} is not as it was recorded"


def draw_cuts(steps: list[Operation], since: int, count: int, rng: Random) -> list[int]:
    """After which operations the power fails, none of them before the moment `since`.

    A third are in the work on the log, which is the most by far, a third in the rest, and a third
    just after a renaming: that is how a new file comes into use.
    """
    log: list[int] = []
    rest: list[int] = []
    renamed: list[int] = []
    last_renaming = -JUST_AFTER
    for number, step in enumerate(steps):
        if step.kind == RENAME:
            last_renaming = number
        if step.end >= since:
            (log if "/wal/" in step.path else rest).append(number)
            if number < last_renaming + JUST_AFTER:
                renamed.append(number)
    groups = [group for group in (log, rest, renamed) if group]
    return sorted(rng.choice(rng.choice(groups)) for _ in range(count))


def differences(folder: Folder, path: Path) -> Iterator[Path]:
    """Files in `path` that are not what `folder` says."""
    for name in folder.names.keys() | {one.name for one in path.iterdir()}:
        there, real = folder.names.get(name), path / name
        if isinstance(there, Folder) and real.is_dir():
            yield from differences(there, real)
        elif (
            not isinstance(there, File) or not real.is_file() or real.read_bytes() != there.content
        ):
            yield real
