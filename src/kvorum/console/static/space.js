// The Space view: a treemap and a table of what fills the database.

import { stream } from "./api.js";
import { tile, totalWeight } from "./charts.js";
import {
  card,
  checkbox,
  empty,
  field,
  fill,
  form,
  go,
  h,
  href,
  number,
  plural,
  scan,
  select,
  size,
  table,
  textInput,
} from "./ui.js";

const MAP = { x: 0, y: 0, width: 1200, height: 420 };
const HUES_COUNT = 8;

export function space(main, params, signal) {
  const { prefix = "", by = "prefix", depth = "2", history, fast } = params;
  const result = h("div");
  const status = scan(signal, async (running, report) => {
    let last;
    for await (last of stream(
      "usage",
      { prefix, by, depth: Number(depth), history: Boolean(history), fast: Boolean(fast) },
      running,
    )) {
      if (!last.prefixes) report(last);
    }
    const rows = rowsOf(last, params);
    const sum = (name) => rows.reduce((total, row) => total + row[name], 0);
    fill(
      result,
      rows.length ? [treemap(rows), usageTable(rows, history)] : empty("There are no keys here."),
    );
    return `${plural(sum("keys"), "key")}, ${size(sum("bytes"))}${history ? `; ${size(sum("revisions_bytes"))} of history` : ""}.`;
  });
  fill(
    main,
    h("h1.unseen", "Space"),
    card(
      "What fills the database",
      prefix && h("a", { href: href("space", { ...params, prefix: "" }) }, "All keys"),
      form(
        (chosen) => go(href("space", chosen)),
        field("Prefix", textInput("prefix", prefix)),
        field(
          "Group by",
          select("by", { prefix: "Prefix", kubernetes: "Kubernetes resource and namespace" }, by),
        ),
        field("Depth", select("depth", { 1: "1", 2: "2", 3: "3", 4: "4" }, depth)),
        checkbox("Include history", "history", Boolean(history)),
        h("button.primary", "Measure"),
      ),
      status,
      result,
    ),
  );
}

function rowsOf({ prefixes, omitted, rest }, params) {
  const isPath = params.by !== "kubernetes";
  const rows = prefixes.map((row) => ({
    ...row,
    label: row.prefix || (isPath ? "(no prefix)" : "(not Kubernetes)"),
    link:
      isPath &&
      row.prefix &&
      row.prefix !== params.prefix &&
      href("space", { ...params, prefix: row.prefix }),
  }));
  if (omitted)
    rows.push({
      ...rest,
      group: null,
      label: plural(omitted, "smaller prefix", "smaller prefixes"),
    });
  for (const row of rows) row.weight = row.bytes + row.revisions_bytes;
  // A color per group, unless one group would color nearly everything.
  const groups = [...new Set(rows.map((row) => row.group))];
  const isDominated =
    totalWeight(rows.filter((row) => row.group === groups[0])) > 0.8 * totalWeight(rows);
  return rows.map((row, index) => ({
    ...row,
    hue: `hue${(isDominated ? index : groups.indexOf(row.group)) % HUES_COUNT}`,
  }));
}

function treemap(rows) {
  const groups = [...Map.groupBy(rows, (row) => row.group).values()]
    .map((members) => ({ members, weight: totalWeight(members) }))
    .sort((one, other) => other.weight - one.weight);
  const percent = (part, whole) => `${(100 * part) / whole}%`;
  const tiles = tile(groups, MAP)
    .flatMap(([group, box]) => tile(group.members, box))
    .map(([row, box]) =>
      h(
        `${row.link ? "a" : "div"}.${row.hue}`,
        {
          href: row.link,
          tabindex: row.link && -1,
          title: `${row.label}\n${size(row.weight)}, ${plural(row.keys, "key")}`,
          style: {
            left: percent(box.x, MAP.width),
            width: percent(box.width, MAP.width),
            top: percent(box.y, MAP.height),
            height: percent(box.height, MAP.height),
          },
        },
        box.width > 70 &&
          box.height > 44 && [h("span.mono", row.label), h("strong", size(row.weight))],
      ),
    );
  return h("div.treemap", { "aria-hidden": "true" }, tiles); // the table has the same data and links
}

function usageTable(rows, history) {
  const total = totalWeight(rows);
  return table(
    ["Prefix", ">Keys", ">Size", ...(history ? [">Revisions", ">History"] : []), ">Share"],
    rows.map((row) => [
      [
        h(`span.swatch.${row.hue}`),
        row.link ? h("a.mono", { href: row.link }, row.label) : h("span.mono", row.label),
      ],
      number(row.keys),
      size(row.bytes),
      ...(history ? [number(row.revisions), size(row.revisions_bytes)] : []),
      `${((100 * row.weight) / total).toFixed(1)}%`,
    ]),
  );
}
