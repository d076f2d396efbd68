"""Build hook of the compiled wheel: mypyc compiles the modules listed in `pyproject.toml`.

Their source is in the wheel too: tracebacks show it.
"""

import os
import shutil
import subprocess
import sys
from copy import deepcopy
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

OPTIMIZE = os.environ.get("OPTIMIZE", "2")
"""As in gcc's `-O2`. 0 builds much faster, and is for tests."""
TRAINING = os.environ.get("PGO_TRAINING") if OPTIMIZE != "0" else None
"""A script to run for gcc's profile-guided optimization, which doubles the build time."""
LIB, TEMP = (f"build/O{OPTIMIZE}/{name}" for name in ("lib", "temp"))
"""By level, because setuptools reuses an object file whatever flags it was compiled with."""


class CompiledModules(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        # Imported here: Hatch loads this file before it installs the hook's dependencies.
        from setuptools import Distribution  # noqa: I001, PLC0415 - mypyc needs it imported first
        from mypyc.build import mypycify  # noqa: PLC0415

        # The build runs in the folder of the project, and its paths get into the extensions.
        paths = [
            str(Path("src/kvorum", folder, f"{name}.py"))
            for folder, names in self.config["modules"].items()
            for name in names
        ]
        # A newer Python or stub package may find a type error elsewhere, which must not stop pip.
        extensions = mypycify(
            ["--follow-imports=silent", *paths],
            group_name="kvorum",
            opt_level=OPTIMIZE,
            debug_level="0",
            target_dir="build/c",
        )
        for one in extensions:
            # mypyc's own assertions take gcc long at -O0. Other compilers warn of other things.
            one.extra_compile_args += ["-DNDEBUG", "-Wno-error"]
            # For this warning gcc looks lines up in the source, which takes minutes in 16 MB.
            one.extra_compile_args += ["-Wno-misleading-indentation"]
            # Functions that nobody outside can replace are called directly, or inlined.
            one.extra_compile_args += ["-fvisibility=hidden", "-fno-plt"]

        def compile_with(*flags: str) -> Any:
            flagged = deepcopy(extensions)
            for one in flagged:
                one.extra_compile_args = [*one.extra_compile_args, *flags]
                one.extra_link_args = [*one.extra_link_args, *flags]
            build = Distribution({"ext_modules": flagged}).get_command_obj("build_ext")
            build.build_lib, build.build_temp, build.parallel = LIB, TEMP, 2
            build.force = bool(flags)
            build.ensure_finalized()
            build.run()
            return build

        if TRAINING:
            compile_with("-fprofile-generate")
            shutil.copytree("src/kvorum", f"{LIB}/kvorum", dirs_exist_ok=True)
            environment = os.environ | {"PYTHONPATH": str(Path(LIB).resolve())}
            subprocess.run([sys.executable, TRAINING], env=environment, check=True)
            if not any(Path(TEMP).rglob("__native*.gcda")):
                raise RuntimeError(f"{TRAINING} has left no profile")
            # Code that the training does not reach is optimized as without a profile.
            flags = "-fprofile-partial-training", "-fprofile-correction", "-Wno-missing-profile"
            build = compile_with("-fprofile-use", *flags)
        else:
            build = compile_with()
        build_data["pure_python"], build_data["infer_tag"] = False, True
        build_data["force_include"] = {
            build.get_ext_fullpath(one.name): build.get_ext_filename(one.name) for one in extensions
        }
