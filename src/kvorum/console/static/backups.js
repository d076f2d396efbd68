// The Backups view: for each lineage, what can be restored, and the command for a chosen point.

import { call, session } from "./api.js";
import {
  badge,
  button,
  card,
  copyButton,
  empty,
  field,
  fill,
  form,
  h,
  load,
  loaded,
  note,
  size,
  table,
  textInput,
} from "./ui.js";

const spans = (list) =>
  list.map(([first, last]) => (first < last ? `${first}–${last}` : first)).join(", ");

export function backups(main, _, signal) {
  fill(
    main,
    h("h1.unseen", "Backups"),
    loaded(async () => {
      if (!session.has_store) {
        return card(
          "Backups",
          null,
          empty(
            "Start the console with ",
            h("code", "--store"),
            " to see what a backup store can restore.",
          ),
        );
      }
      const { store, lineages, backups, unusable } = await call("backups", {}, signal);
      return h(
        "div.stack",
        note("Store: ", h("span.mono", store)),
        unusable.length &&
          h(
            "div.alert",
            h("strong", "These backups cannot be restored"),
            unusable.map(({ name, reason }) => h("p", `${name}: ${reason}`)),
          ),
        !lineages.length && card("Backups", null, empty("The store has no complete backup.")),
        lineages.toReversed().map((lineage, index) =>
          lineageCard(
            lineage,
            backups.filter((backup) => backup.lineage === lineage.id),
            !index,
            signal,
          ),
        ),
      );
    }),
  );
}

function lineageCard({ id, cluster_id, ranges, gaps }, backups, isNewest, signal) {
  const [first, last] = [ranges[0][0], Math.max(ranges.at(-1)[1], gaps.at(-1)?.[1] ?? 0)];
  const percent = (revisions) => `${(100 * revisions) / (last - first + 1)}%`;
  const input = textInput("point", "", {
    placeholder: "latest, or e.g. 1200, 2026-12-17T09:30:00Z",
  });
  const slider = h("input", {
    type: "range",
    min: first,
    max: last,
    value: last,
    "aria-label": "Revision to restore",
    oninput: () => (input.value = slider.value),
    onchange: () => choose(slider.value),
  });
  const command = h("div");
  const choose = (point) => {
    input.value = point;
    if (/^\d*$/.test(point)) slider.value = point || last;
    load(command, async () => {
      const found = await call("restore-command", { lineage: id, point }, signal);
      return h("div.command", h("pre", found.command), copyButton(found.command));
    });
  };
  if (isNewest) choose("");
  const span =
    (kind) =>
    ([from, to]) =>
      h(`div.${kind}`, {
        title: spans([[from, to]]),
        style: { left: percent(from - first), width: percent(to - from + 1) },
      });
  return card(
    `Lineage ${id}`,
    [isNewest && badge("newest", "accent"), badge(`cluster ${cluster_id}`)],
    h(
      "div.timeline",
      ranges.map(span("restorable")),
      gaps.map(span("gap")),
      backups.map(({ name, revision }) =>
        h("div.full", { title: name, style: { left: percent(revision - first + 0.5) } }),
      ),
    ),
    slider,
    h("div.axis", h("span", `revision ${first}`), h("span", `revision ${last}`)),
    h(
      "p.legend",
      h("span", h("span.swatch.restorable"), `Restorable: ${spans(ranges)}`),
      h("span", h("span.swatch.gap"), `Gaps: ${spans(gaps) || "none"}`),
      h("span", h("span.swatch.full"), "Full backup"),
    ),
    form(
      ({ point }) => choose(point),
      field("Revision or time to restore", input),
      h("button.primary", "Show command"),
    ),
    command,
    table(
      [
        "Full backup",
        "Taken",
        ">Revision",
        ">Size",
        ">Segments",
        "Reaches",
        ">Up to revision",
      ],
      backups
        .toReversed()
        .map((backup) => [
          h("span.mono", backup.name),
          backup.time,
          button(`${backup.revision}`, () => choose(`${backup.revision}`), "quiet"),
          size(backup.size_bytes),
          `${backup.segments}`,
          backup.newest_time,
          button(`${backup.newest_revision}`, () => choose(`${backup.newest_revision}`), "quiet"),
        ]),
    ),
  );
}
