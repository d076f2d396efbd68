// The pane of one key, and its history with a diff.

import { restoreKey } from "./edit.js";
import { diff, heading, replayWarning } from "./parts.js";
import { follow, mayWrite, read } from "./reads.js";
import {
  badge,
  button,
  copyButton,
  empty,
  fill,
  go,
  h,
  href,
  load,
  loaded,
  note,
  number,
  prose,
  size,
  table,
  tabs,
} from "./ui.js";
import { valuePane } from "./value.js";

export function keyPane(params, signal) {
  const { key, tab = "value" } = params;
  const links = {
    value: ["Value", href("keys", { key })],
    history: ["History", href("keys", { key, tab: "history" })],
  };
  const status = h("span.live", { role: "status" });
  return [
    h("div.bar", heading(key, true), status, copyButton(location.href, "Copy link")),
    tabs("Key", links, tab),
    tab === "history" ? loaded(() => history(params, signal)) : valuePane(params, status, signal),
  ];
}

/** `after` is the version that was chosen on a page of newer ones. */
async function history({ key, until = 0, after }, signal) {
  const [found, isWritable] = await Promise.all([
    read("history", { key, until }, signal),
    mayWrite({ key }, signal),
  ]);
  const { versions, omitted, mod_revision, digest } = found;
  const isObject = versions.some((one) => one.is_object);
  const canRestore = isWritable && !isObject;
  // Reading the history replays revisions, which is too much work to repeat at every write.
  const outdated = h("div", { role: "status" });
  const onState = (state) => {
    if (state.mod_revision === mod_revision || outdated.hasChildNodes()) return;
    const reload = button("Show the new versions", () => go(href("keys", { key, tab: "history" })));
    fill(outdated, h("div.notice", "The key has changed since this list was read.", reload));
  };
  follow(key, signal, onState, () => {});
  const compacted =
    found.is_compacted && note(`Revisions before ${found.oldest_revision} have been compacted.`);
  if (!versions.length) return [outdated, empty("The key has no history."), compacted];
  const changes = h("div");
  const chosen = after
    ? { before: versions[0].revision, after }
    : { before: versions[1]?.revision, after: versions[0].revision };
  const older = h("a", `${number(omitted)} older`);
  const linkOlder = () => {
    const until = versions.at(-1).revision;
    older.href = href("keys", { key, tab: "history", until, after: chosen.after });
  };
  linkOlder();
  // The oldest value may have been written before the compaction, and is only readable at it.
  const readable = (revision) =>
    BigInt(revision) < BigInt(found.oldest_revision) ? found.oldest_revision : revision;
  const compare = (reveal) =>
    load(changes, async () => {
      const args = { key, before: readable(chosen.before), after: readable(chosen.after), reveal };
      const titles = [chosen.before, chosen.after].map((revision) => `Revision ${revision}`);
      return diff(await read("diff", args, signal), titles, () => compare(true));
    });
  const radio = (name, revision) =>
    h(
      "label",
      h("input", {
        type: "radio",
        name,
        checked: chosen[name] === revision,
        "aria-label": `${name}: revision ${revision}`,
        onchange: () => {
          chosen[name] = revision;
          linkOlder();
          compare(false);
        },
      }),
      h("span.narrow", ` ${name}`),
    );
  const canCompare = chosen.before !== undefined;
  const row = ({ revision, version, size: bytes, summary, changes, writer, digest }) => [
    [
      version
        ? h("a", { href: href("keys", { key, revision: readable(revision) }) }, `${revision}`)
        : `${revision}`,
      " ",
      revision === mod_revision && badge("current", "ok"),
    ],
    [
      version
        ? (changes.length ? changes : [summary]).map((text) => h("span.mono.change", text))
        : badge("deleted", "problem"),
      writer && h("small", written(writer)),
    ],
    version && [h("span.narrow", "version "), number(version)],
    version && size(bytes),
    ...(canCompare ? [radio("before", revision), radio("after", revision)] : []),
    ...(canRestore ? [version && revision !== mod_revision && restore(revision, digest)] : []),
  ];
  const restore = (revision, restored_digest) => {
    const seen = { mod_revision, digest, restored_digest };
    return button("Restore", () => restoreKey(key, readable(revision), seen), "quiet");
  };
  if (canCompare) compare(false);
  const list = table(
    [
      ...["Revision", "Change", ">Version", ">Size"],
      ...[canCompare && "Before", canCompare && "After", canRestore && "Action"],
    ].filter(Boolean),
    versions.map(row),
  );
  list.classList.add("versions", "cards");
  const earlier = href("keys", { key, tab: "history", until: found.unread_until });
  return [
    outdated,
    list,
    isWritable &&
      isObject &&
      note(
        prose(
          "Restore a Kubernetes object with `kvorum keys undelete` or `kvorum keys rollback`. " +
            "They adjust it, so that the API server does not delete it again.",
        ),
      ),
    !omitted &&
      found.unread_until > 0 &&
      note(h("a", { href: earlier }, "Look for a deleted key of this name"), ".", replayWarning()),
    omitted ? note(older, ", to compare with the one chosen as After") : compacted,
    changes,
  ];
}

const written = ({ time, manager }) => time + (manager && ` by ${manager}`);
