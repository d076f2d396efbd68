// A line chart and a treemap layout.

import { clock, h, unknown } from "./ui.js";

const SPAN_S_MIN = 60;

/**
 * Draw one field of the samples over time. A null breaks the line.
 * The top is `limit`, a [value, label] pair, or else the peak.
 */
export function lineChart(title, samples, name, format, limit) {
  const values = samples.map((sample) => sample[name]).filter((value) => value !== null);
  const last = samples.at(-1)?.time_s;
  const first = Math.min(samples[0]?.time_s, last - SPAN_S_MIN);
  const peak = Math.max(0, ...values);
  const [top, label] = limit ?? [peak, values.length ? `peak ${format(peak)}` : "no samples yet"];
  const y = (value) => 100 - (88 * value) / (Math.max(top, peak) || 1);
  const runs = [[]];
  for (const sample of samples) {
    if (sample[name] === null) runs.push([]);
    else runs.at(-1).push([(100 * (sample.time_s - first)) / (last - first), y(sample[name])]);
  }
  const paths = runs
    .filter((run) => run.length)
    .map((run) => [
      h("path.area", { d: `M${run[0][0]},100 L${run.join(" ")} V100 Z` }),
      h("path.line", { d: `M${run.join(" ")} h0` }),
    ]);
  const now = samples.at(-1)?.[name];
  return h(
    "figure.card.chart",
    h("figcaption", h("span", title), h("strong", now == null ? unknown() : format(now))),
    h("span.axis", label),
    h(
      "svg",
      { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
      h("line", { x1: 0, x2: 100, y1: top ? y(top) : 12, y2: top ? y(top) : 12 }),
      paths,
    ),
    h("div.axis", samples.length && [first, last].map((time) => h("span", clock(1000 * time)))),
  );
}

export const totalWeight = (items) => items.reduce((sum, item) => sum + item.weight, 0);

/** Return [item, box] pairs that tile a box, by halving the weight along the longer side. */
export function tile(items, box) {
  if (items.length < 2) return items.map((item) => [item, box]);
  const total = totalWeight(items);
  let [count, weight] = [1, items[0].weight];
  while (count < items.length - 1 && weight + items[count].weight / 2 < total / 2)
    weight += items[count++].weight;
  const [start, length] = box.width > box.height ? ["x", "width"] : ["y", "height"];
  const part = (box[length] * weight) / total;
  return [
    ...tile(items.slice(0, count), { ...box, [length]: part }),
    ...tile(items.slice(count), {
      ...box,
      [start]: box[start] + part,
      [length]: box[length] - part,
    }),
  ];
}
