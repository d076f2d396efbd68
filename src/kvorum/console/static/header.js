// What the header says about the page: where it leads, as whom it acts, and whether it can write.

import { endpoints, page } from "./page.js";
import { badge, fill, h } from "./ui.js";

export const canWrite = () => page.session.allow_writes && !page.reads.isStale;

/** The first endpoint, short enough for a tab's title. */
export function shortEndpoint() {
  const [first, ...others] = page.session.endpoints;
  return first.replace(/^https?:\/\//, "") + (others.length ? ` +${others.length}` : "");
}

export function drawHeader() {
  const { session, cluster } = page;
  fill(
    document.querySelector("#cluster-id"),
    h("strong", { title: endpoints() }, shortEndpoint()),
    cluster && ` cluster ${cluster}`,
  );
  fill(
    document.querySelector("#session"),
    session.user && badge(session.user),
    canWrite() ? badge("writes allowed", "warning") : badge("read-only"),
  );
}
