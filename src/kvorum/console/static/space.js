// The Space view: what fills the database, from its file down to the largest keys.

import { stream } from "./api.js";
import { tile, totalWeight } from "./charts.js";
import { followHealth, nospaceAdvice } from "./health.js";
import { command, page } from "./page.js";
import { partialNote } from "./parts.js";
import {
  ago,
  button,
  card,
  empty,
  failure,
  fill,
  h,
  href,
  note,
  number,
  patch,
  percent,
  plural,
  prose,
  size,
  table,
  tabs,
  unknown,
} from "./ui.js";

const HUES_COUNT = 8;
const { pace } = page;

export function space(main, params, signal) {
  const { prefix = "", by = "prefix" } = params;
  const [trail, text, result] = [h("nav.trail", { "aria-label": "Prefix" }), h("span"), h("div")];
  const [full, problem, below] = [h("div.alert", { hidden: true }), h("div"), h("div.stack")];
  const bar = h("progress", { "aria-label": "Progress", hidden: true });
  let running, last, received;
  const action = (label, change, more) =>
    Object.assign(
      button(label, () => measure(change, more)),
      { hidden: true },
    );
  const actions = {
    pause: action("Pause", { paused: true }),
    resume: action("Continue", { paused: false }),
    faster: action("Full speed", { fast: true }),
    history: action("Measure history", { paused: false }, { history: true }),
    again: action("Measure again", { paused: false, fast: false }, { reuse: false }),
  };
  const warning = h(
    "p.note.if-stock",
    "To measure history, stock etcd loads all of it, and delays writes.",
  );
  warning.hidden = true;
  const draw = (isRunning) => {
    const { is_done, has_history, has_keys, throttled, scanned, total } = last;
    const isScanning = isRunning && !is_done && !pace.paused;
    const shown = {
      pause: isScanning,
      resume: !is_done && !isScanning,
      faster: isScanning && throttled,
      history: is_done && !has_history,
      again: !isScanning,
    };
    for (const [name, one] of Object.entries(actions)) one.hidden = !shown[name];
    warning.hidden = !shown.history;
    bar.hidden = !isScanning;
    if (total === null || has_keys) bar.removeAttribute("value");
    else Object.assign(bar, { max: total || 1, value: scanned });
    patch(text, state(last, isScanning, last.age_s + (Date.now() - received) / 1000));
    patch(trail, crumbs(last, by));
    const rows = rowsOf(last, prefix, by);
    patch(result, treemap(rows, last, prefix, by, result.clientWidth));
    patch(
      below,
      last.is_everything && fileCard(last),
      rows.length && h("div.columns", usageCard(rows, last, by), largestCard(last)),
    );
  };
  async function measure(change, more) {
    running?.abort();
    running = new AbortController();
    const stop = AbortSignal.any([signal, running.signal]);
    const args = {
      prefix,
      by,
      reuse: true,
      measurement: last?.measurement ?? params.measurement ?? "",
      partial: true,
      ...Object.assign(pace, change),
      ...more,
    };
    fill(problem);
    try {
      for await (last of stream("space", args, stop)) {
        // The server starts a prefix that it has no figures of, even while another one is paused.
        if ("throttled" in last) pace.paused = false;
        [more, received] = [{}, Date.now()];
        draw(true);
      }
      if (last.is_done) [pace.fast, running] = [false, null];
    } catch (error) {
      if (stop.aborted) return;
      // The figures of a scan that has failed would pass for those of all keys.
      if (error.kind === "denied" || !last?.is_done) last = undefined;
      if (last) draw(false);
      else {
        for (const part of [result, text, below]) patch(part);
        for (const part of [bar, warning, ...Object.values(actions)]) part.hidden = true;
      }
      fill(
        problem,
        failure(error, () => measure(change, more)),
      );
    }
  }
  fill(result, h("p.loading", { role: "status" }, "Loading…"));
  fill(trail, crumbs({ trail: prefix ? [{ prefix, name: prefix }] : [] }, by));
  fill(
    main,
    h("h1.unseen", "Space"),
    full,
    h(
      "section.card",
      h("div.bar", trail, h("a.button", { href: href("keys", { prefix }) }, "Browse keys")),
      h("div.progress", bar, text, h("div.actions", Object.values(actions))),
      warning,
      problem,
      result,
    ),
    below,
  );
  addEventListener("resize", () => last?.is_done && draw(false), { signal });
  measure({}, { history: Boolean(params.history) });
  followHealth(({ status }) => {
    full.hidden = !status?.alarms?.includes("NOSPACE");
    if (full.hidden) return;
    const quota = Math.min(...status.members.map((member) => member.reported_quota || Infinity));
    const limit = quota < Infinity ? ` of ${size(quota)}` : "";
    patch(full, h("strong", `The database has reached its quota${limit}`), nospaceAdvice(status));
  }, signal);
}

/** A link that stays within the measurement on the screen. */
const within = ({ measurement = "" }, prefix, by) => href("space", { prefix, by, measurement });

function crumbs(report, by) {
  const { trail } = report;
  const steps = [{ prefix: "", name: "All keys" }, ...trail];
  return steps.map(({ prefix, name }, index) =>
    index < trail.length
      ? h(prefix ? "a.mono" : "a", { href: within(report, prefix, by) }, name)
      : h(prefix ? "h2.mono" : "h2", name),
  );
}

function state({ usage, is_done, has_keys, has_history, throttled, scanned, total }, isOn, age_s) {
  const history = has_history && is_done ? `, ${size(usage.revisions_bytes)} of history` : "";
  const figures = h("strong", `${plural(usage.keys, "key")}, ${size(usage.bytes)}${history}`);
  if (is_done) return [figures, ". Measured ", ago(age_s), "."];
  const count = total === null ? "" : ` (${number(Math.min(scanned, total))} of ${number(total)})`;
  return [
    figures,
    " so far. ",
    isOn
      ? `Reading ${has_keys ? "history" : `keys${count}`}…`
      : ["Paused; begun ", ago(age_s), "."],
    isOn && throttled && " Throttled to avoid delaying writes.",
  ];
}

const weighed = (row) => ({ ...row, weight: row.bytes + row.revisions_bytes });
const heaviestFirst = (rows) => rows.toSorted((one, other) => other.weight - one.weight);
const keyName = ({ name, is_truncated }) => (is_truncated ? `${name}…` : name);
const keyTarget = ({ key, is_truncated }) => href("keys", is_truncated ? { prefix: key } : { key });

/** The longer prefixes, the largest keys directly under this one, and the rest. */
function rowsOf(report, prefix, by) {
  const { prefixes, largest, has_resources } = report;
  const linked = (row) => ({ ...weighed(row), link: within(report, row.prefix, by) });
  const keys = largest
    .filter((key) => key.is_child)
    .map((key) => ({ ...key, name: keyName(key), link: keyTarget(key), isKey: true }))
    .map((key) => weighed({ ...key, keys: 1, revisions_bytes: 0 }));
  const rows = prefixes
    .filter((row) => row.name !== null)
    .map((row) => ({ ...linked(row), children: row.children.map(linked) }));
  const all = heaviestFirst([...rows, ...keys]).map((row, index) => ({
    ...row,
    hue: `hue${index % HUES_COUNT}`,
  }));
  const own = prefixes.find((row) => row.name === null);
  if (!own) return all;
  const rest = weighed({
    ...own,
    keys: own.keys - keys.length,
    bytes: own.bytes - totalWeight(keys),
  });
  const name = rest.keys ? plural(rest.keys, "other key") : "old revisions";
  const link = !(has_resources && by === "kubernetes") && href("keys", { prefix });
  return rest.weight ? [...all, { ...rest, name, link, hue: "rest", isRest: true }] : all;
}

function treemap(rows, report, prefix, by, width) {
  const grouping = (text, by) => [text, within(report, prefix, by)];
  const groupings = {
    prefix: grouping("By prefix", "prefix"),
    kubernetes: grouping("By Kubernetes resource", "kubernetes"),
  };
  if (!rows.length) return empty(report.is_done ? "There are no keys here." : "No keys yet.");
  const shown = rows.filter((row) => row.link);
  return [
    h("div", report.is_partial && partialNote()),
    h("div", report.has_resources && tabs("Grouping", groupings, by)),
    // The table has the same data, and leads to the same places.
    h("div.treemap", { "aria-hidden": "true" }, tiles(shown, width, innerWidth < 720 ? 300 : 380)),
    report.has_history && report.is_done && h("small.caption", "Tiles and shares include history."),
  ];
}

/** Tile a box of the given pixels. A large enough tile shows its own children. */
function tiles(rows, width, height) {
  const share = (part, whole) => `${(100 * part) / whole}%`;
  return tile(rows, { x: 0, y: 0, width, height }).map(([row, box]) => {
    const isNested = row.children?.length && box.width > 110 && box.height > 80;
    const rest = isNested && row.weight - totalWeight(row.children);
    const inner = isNested && [...row.children, ...(rest ? [{ weight: rest, isRest: true }] : [])];
    const style = {
      left: share(box.x, width),
      width: share(box.width, width),
      top: share(box.y, height),
      height: share(box.height, height),
    };
    return h(
      ["div.tile", row.hue, isNested && "nested"].filter(Boolean).join("."),
      { style },
      h(
        "a",
        {
          href: row.link,
          tabindex: -1,
          title: row.name && `${row.name}\n${size(row.weight)}, ${plural(row.keys, "key")}`,
        },
        box.width > 54 &&
          box.height > 40 && [
            h(row.isRest ? "span" : "span.mono", row.name ?? "other keys"),
            h("strong", size(row.weight)),
          ],
      ),
      isNested && h("div.inner", tiles(inner, box.width - 8, box.height - 30)),
    );
  });
}

function usageCard(rows, { has_history, has_resources, is_done }, by) {
  const showsHistory = has_history && is_done;
  const total = totalWeight(rows);
  const history = ({ isKey, revisions, revisions_bytes }) =>
    !isKey && h("span", { title: plural(revisions, "revision") }, size(revisions_bytes));
  const name = ({ hue, link, isRest, name }) =>
    h(
      "div.named",
      h(`span.swatch.${hue}`),
      h(`${link ? "a" : "span"}${isRest ? "" : ".mono"}`, { href: link }, name),
    );
  return card(
    has_resources && by === "kubernetes" ? "Resources" : "Contents",
    null,
    table(
      ["Name", ">Keys", ">Size", ...(showsHistory ? [">History"] : []), ">Share"],
      rows.map((row) => [
        name(row),
        number(row.keys),
        size(row.bytes),
        ...(showsHistory ? [history(row)] : []),
        percent(row.weight, total),
      ]),
    ),
  );
}

function largestCard({ largest, usage, has_keys }) {
  // Keys directly under the prefix are in the table already.
  if (largest.every((key) => key.is_child)) return null;
  return card(
    has_keys ? "Largest keys" : "Largest keys so far",
    null,
    h(
      "div.largest",
      table(
        ["Key", ">Size", ">Share"],
        largest.map((key) => [
          h("a.mono", { href: keyTarget(key) }, keyName(key)),
          size(key.bytes),
          percent(key.bytes, usage.bytes),
        ]),
      ),
    ),
  );
}

function fileCard({ file, usage, has_keys, has_history, is_done }) {
  if (!file) return card("Database file", null, note("Its size is ", unknown(), "."));
  const isSplit = has_history && is_done;
  const used = usage.bytes + (isSplit ? usage.revisions_bytes : 0);
  const rest = !has_keys
    ? ["Not measured yet", "The remaining keys, old revisions and overhead."]
    : isSplit
      ? ["Overhead", "The metadata of each revision, leases, users, and partly filled pages."]
      : [
          "History and overhead",
          "Old revisions, until a compaction; metadata; partly filled pages.",
        ];
  const parts = [
    ["hue0", usage.bytes, "Keys and values", "The current version of each key."],
    isSplit && [
      "hue2",
      usage.revisions_bytes,
      "History",
      "Replaced and deleted versions. Compaction frees them.",
    ],
    ["rest", Math.max(0, (file.in_use ?? file.size) - used), ...rest],
    [
      "free",
      file.in_use && file.size - file.in_use,
      "Free pages",
      prose(`New writes reuse them; ${command("defrag --cluster")} returns them to the disk.`),
    ],
  ].filter(Boolean);
  return card(
    `Database file: ${size(file.size)}`,
    h("span.note", "on the member with the largest file, ", ago(file.age_s)),
    h(
      "div.parts",
      parts.map(([kind, bytes]) => h(`div.${kind}`, { style: { flexGrow: bytes ?? 0 } })),
    ),
    h(
      "dl.explained",
      parts.map(([kind, bytes, name, text]) =>
        h(
          "div",
          h("dt", h(`span.swatch.${kind}`), name),
          h("dd", h("strong", bytes === null ? unknown() : size(bytes)), h("small", text)),
        ),
      ),
    ),
  );
}
