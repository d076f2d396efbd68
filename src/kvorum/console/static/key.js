// The pane of one key: its value, and its history with a side-by-side diff.

import { call, session } from "./api.js";
import { deleteKeys, editKey, restoreKey } from "./edit.js";
import {
  badge,
  button,
  copyButton,
  countdown,
  empty,
  facts,
  failure,
  fill,
  h,
  href,
  load,
  loaded,
  note,
  number,
  size,
  table,
  tabs,
} from "./ui.js";

const FORMATS = { kubernetes: "Kubernetes", json: "JSON", yaml: "YAML", text: "Text", hex: "Hex" };

export function keyPane(params, signal) {
  const { key, tab = "value" } = params;
  const links = {
    value: ["Value", href("keys", { key })],
    history: ["History", href("keys", { key, tab: "history" })],
  };
  return [
    h("div.bar", h("h2.mono", key), copyButton(location.href, "Copy link")),
    tabs("Key", links, tab),
    tab === "history" ? loaded(() => history(params, signal)) : value(params, signal),
  ];
}

const secretNote = (reveal) =>
  h("div.notice", "This is a Kubernetes Secret. Its data is hidden.", button("Reveal", reveal));

function value({ key, revision = 0 }, signal) {
  const target = h("div");
  const show = async (options) => {
    const hadFocus = target.contains(document.activeElement);
    await load(target, async () => {
      const found = await call("value", { key, revision: Number(revision), ...options }, signal);
      // Later chunks must come from the same version.
      const pinned = {
        key,
        ...options,
        format: found.format,
        revision: Number(revision) || found.revision,
      };
      const formats = h(
        "div.segments",
        { role: "group", "aria-label": "Format" },
        found.formats.map((format) =>
          h(
            "button",
            {
              "aria-pressed": `${format === found.format}`,
              onclick: () => show({ ...options, format }),
            },
            FORMATS[format],
          ),
        ),
      );
      const actions = session.allow_writes &&
        !revision && [
          !found.is_hidden && button("Edit", () => editKey(pinned)),
          button("Delete", () => deleteKeys({ key }), "danger"),
        ];
      return [
        revision &&
          h(
            "div.notice",
            `This is the value at revision ${revision}.`,
            h("a", { href: href("keys", { key }) }, "Show the current one"),
          ),
        facts({
          Size: size(found.size),
          Version: number(found.version),
          Created: `revision ${found.create_revision}`,
          Modified: `revision ${found.mod_revision}`,
          Lease: found.lease && [h("span.mono", found.lease.id), " · ", countdown(found.lease.ttl)],
        }),
        h("div.bar", formats, actions),
        found.is_hidden && secretNote(() => show({ ...options, reveal: true })),
        found.size ? chunks(found, pinned, signal) : empty("The value is empty."),
      ];
    });
    if (hadFocus) target.querySelector("[aria-pressed=true]")?.focus();
  };
  show({});
  return target;
}

function chunks(first, args, signal) {
  const text = h("pre.value", { tabindex: 0 });
  const footer = h("div");
  const add = (chunk) => {
    text.append(chunk.text);
    const next = () =>
      call("value", { ...args, offset: chunk.next }, signal).then(add, (error) =>
        fill(footer, failure(error)),
      );
    fill(footer, chunk.next && button("Show more of the value", () => fill(footer) && next()));
  };
  add(first);
  return [text, footer];
}

async function history({ key, until = 0 }, signal) {
  const found = await call("history", { key, until: Number(until) }, signal);
  const { versions, omitted, mod_revision } = found;
  const compacted =
    found.is_compacted && note(`Revisions before ${found.oldest_revision} have been compacted.`);
  if (!versions.length) return [empty("The key has no history."), compacted];
  const changes = h("div");
  const chosen = { before: versions[1]?.revision, after: versions[0].revision };
  // The oldest value may have been written before the compaction, and is only readable at it.
  const readable = (revision) => Math.max(revision, found.oldest_revision);
  const compare = (reveal) =>
    load(changes, async () => {
      const args = { key, before: readable(chosen.before), after: readable(chosen.after), reveal };
      return diff(await call("diff", args, signal), chosen, () => compare(true));
    });
  const radio = (name, revision) =>
    h("input", {
      type: "radio",
      name,
      checked: chosen[name] === revision,
      "aria-label": `${name}: revision ${revision}`,
      onchange: () => {
        chosen[name] = revision;
        compare(false);
      },
    });
  const canCompare = versions.length > 1;
  const rows = versions.map(({ revision, version, size: bytes, preview }) => [
    version
      ? h("a", { href: href("keys", { key, revision: readable(revision) }) }, `${revision}`)
      : `${revision}`,
    version ? number(version) : "–",
    version ? size(bytes) : "–",
    version ? h("span.mono.clip", preview) : badge("deleted", "problem"),
    ...(canCompare ? [radio("before", revision), radio("after", revision)] : []),
    revision === mod_revision
      ? badge("current", "ok")
      : session.allow_writes &&
        version &&
        button("Restore", () => restoreKey(key, readable(revision), mod_revision), "quiet"),
  ]);
  if (canCompare) compare(false);
  const list = table(
    ["Revision", ">Version", ">Size", "Value", ...(canCompare ? ["Before", "After"] : []), "State"],
    rows,
  );
  list.classList.add("versions");
  const older = href("keys", { key, tab: "history", until: versions.at(-1).revision });
  return [
    list,
    omitted ? note(h("a", { href: older }, `${number(omitted)} older`)) : compacted,
    changes,
  ];
}

function diff({ rows, is_truncated, is_hidden }, { before, after }, reveal) {
  const side = (line, tone) => [
    h("td.line", line && `${line[0]}`),
    h(line && tone ? `td.${tone}` : "td", line?.[1]),
  ];
  const row = ([isChanged, left, right]) =>
    left || right
      ? h("tr", side(left, isChanged && "removed"), side(right, isChanged && "added"))
      : h("tr", h("td.skipped", { colspan: 4 }, "unchanged lines"));
  const head = h(
    "tr",
    [before, after].map((revision) => h("th", { colspan: 2 }, `Revision ${revision}`)),
  );
  return [
    is_hidden && secretNote(reveal),
    rows.length
      ? h(
          "table.diff",
          h("colgroup", h("col.line"), h("col"), h("col.line"), h("col")),
          h("thead", head),
          h("tbody.mono", rows.map(row)),
        )
      : empty("No visible difference."),
    is_truncated && note("The rest of the diff is too long to show."),
  ];
}
