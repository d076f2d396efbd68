"""Generate the tables in docs/reference/configuration.md from the fields of `Config`.

python tools/gen_config.py            write them
python tools/gen_config.py --check    exit 1 if the page differs from what would be written
"""

import re
import sys
from collections.abc import Iterable
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "src"))

from kvorum.base.option import Section  # noqa: E402
from kvorum.config.flag import Flag  # noqa: E402
from kvorum.config.flags import FLAGS, IGNORED, SUPPORTED, UNSUPPORTED  # noqa: E402
from kvorum.config.gates import ALL_OF_STAGE, GATES  # noqa: E402
from kvorum.config.retired import RETIRED, RETIRED_VALUES  # noqa: E402
from kvorum.proto.flag_versions import FLAG_VALUES, removed_in  # noqa: E402

PAGE = ROOT / "docs" / "reference" / "configuration.md"
BEGIN, END = "<!-- tables: tools/gen_config.py -->", "<!-- end of the tables -->"


def tables() -> str:
    """Return the generated text between the two markers."""
    shown = [*SUPPORTED, *(flag for flag in UNSUPPORTED if flag.help)]
    parts = [_section(section, shown) for section in Section]
    later = ", ".join(f"`--{flag.name}`" for flag in UNSUPPORTED if not flag.help)
    parts.append(f"## Not supported yet\n\nOnly the default value is accepted: {later}.\n")
    parts.append(_old_names())
    parts.append(_retired())
    parts.append(_gates())
    old = ", ".join(f"`--{name}`" for name in IGNORED)
    parts.append(f"## Ignored legacy flags\n\nAccepted and ignored, as in etcd: {old}.\n")
    return "\n".join(filter(None, parts))


def _section(section: Section, flags: Iterable[Flag]) -> str:
    rows = [_row(flag) for flag in flags if flag.section is section]
    if not rows:
        return ""
    head = f"## {section.value}\n\n| Flag | Default | Description |\n| --- | --- | --- |\n"
    return head + "".join(rows)


def _row(flag: Flag) -> str:
    default = f"`{flag.default}`" if flag.default else ""
    for version, text in flag.older_defaults:
        default += f"; `{text}` before {version}"
    text = re.sub(r"(?<!\w)'([^']*)'", r"`\1`", flag.help)
    return f"| `--{flag.name}` | {default} | {text} |\n"


def _old_names() -> str:
    names = [flag for flag in FLAGS.values() if flag.is_old_name]
    rows = "".join(
        f"| `--{flag.name}` | "
        + (f"`--{flag.replaced_by}`" if flag.replaced_by else f"feature gate `{flag.gate}`")
        + " |\n"
        for flag in names
    )
    return f"## etcd's older flag names\n\n| Old name | Current name |\n| --- | --- |\n{rows}"


def _retired() -> str:
    rows = []
    for flag in RETIRED.values():
        effect = f"No effect: {flag.help}."
        if flag.replaced_by:
            effect = f"Sets `--{flag.replaced_by}`."
        elif flag.refusal:
            taken = f"`{flag.default}`" if flag.default else "empty"
            effect = f"Rejected unless {taken}: {flag.refusal.partition(': ')[2]}."
        rows.append(f"| `--{flag.name}` | {removed_in(flag.name).short} | {effect} |\n")
    for name, (value, reason) in RETIRED_VALUES.items():
        removed = min(version for version, flags in FLAG_VALUES.items() if name in flags)
        rows.append(f"| `--{name}={value}` | {removed.short} | No effect: {reason}. |\n")
    return (
        "## Flags of older versions\n\n"
        "Accepted with an `--emulated-version` lower than the version that removed them.\n\n"
        f"| Flag | Removed in | Behavior in Kvorum |\n| --- | --- | --- |\n{''.join(rows)}"
    )


def _gates() -> str:
    rows = "".join(
        f"| `{name}` | {str(gate.default).lower()} | {gate.stage.lower()} | {gate.since.short} | "
        f"{gate.help if gate.field else f'No effect: {gate.help}.'} |\n"
        for name, gate in GATES.items()
    )
    every = " and ".join(f"`{name}`" for name in ALL_OF_STAGE)
    return (
        "## Feature gates\n\n| Gate | Default | Stage | Since | Description |\n"
        f"| --- | --- | --- | --- | --- |\n{rows}\n"
        f"{every} set all gates of a stage that are not set explicitly.\n"
    )


def page() -> str:
    """Return the page with regenerated tables."""
    text = PAGE.read_text(encoding="utf-8")
    head, _, rest = text.partition(BEGIN)
    _, _, tail = rest.partition(END)
    return f"{head}{BEGIN}\n\n{tables()}\n{END}{tail}"


def main() -> None:
    wanted = page()
    if "--check" in sys.argv[1:]:
        if wanted != PAGE.read_text(encoding="utf-8"):
            sys.exit(f"{PAGE} is not up to date: run python tools/gen_config.py")
        return
    PAGE.write_text(wanted, encoding="utf-8")


if __name__ == "__main__":
    main()
