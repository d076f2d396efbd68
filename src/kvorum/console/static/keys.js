// The Keys view: the tree, beside the pane of a key, a prefix or the leases.

import { createKey } from "./edit.js";
import { canWrite } from "./header.js";
import { keyPane } from "./key.js";
import { page } from "./page.js";
import { split } from "./parts.js";
import { leasesPane, prefixPane } from "./prefix.js";
import { banner, read, readConsistently } from "./reads.js";
import { forgetTable } from "./table.js";
import { button, empty, failure, fill, go, h, href, loaded } from "./ui.js";
import { doubtHistory } from "./witness.js";

const tree = h("nav.tree", { "aria-label": "Keys", onkeydown, onfocusin: placeTabStop });
const pane = h("section.card.pane");
const [actions, links] = [h("div.bar"), h("nav.links", { "aria-label": "Lists" })];
const state = page.tree;

export function keys(main, params, signal) {
  state.params = params;
  if (!tree.isConnected) {
    readConsistently();
    fill(main, banner, h("section.card.side", actions, links, tree), pane);
    reloadSide();
  }
  const isLeases = !params.key && params.tab === "leases";
  const link = (text, target, isCurrent) =>
    h("a", { href: target, "aria-current": isCurrent && "page" }, text);
  const hadLink = [...links.children].indexOf(document.activeElement);
  fill(
    links,
    link("All keys", "#keys", !(params.key || params.prefix || isLeases)),
    link("Leases", href("keys", { tab: "leases" }), isLeases),
  );
  links.children[hadLink]?.focus();
  const hadFocus = pane.contains(document.activeElement);
  if (params.key || params.tab) forgetTable();
  fill(pane, (params.key ? keyPane : isLeases ? leasesPane : prefixPane)(params, signal));
  if (hadFocus) pane.querySelector("[aria-current], a, button")?.focus();
  reveal();
}

addEventListener("keys-written", reloadSide);
addEventListener("keys-reads-changed", () => {
  reloadSide();
  if (state.params.tab !== "live") go(); // which reconnects by itself, and keeps its rows
});
new MutationObserver(placeTabStop).observe(tree, { childList: true, subtree: true });

const create = button("New key", () =>
  createKey(
    state.params.key
      ? (split(state.params.key).parents.at(-1)?.[0] ?? "")
      : (state.params.prefix ?? ""),
  ),
);
const refresh = button("Refresh", () => {
  reloadSide();
  go();
});
fill(actions, h("h1", "Keys"), create, refresh);

function reloadSide() {
  create.hidden = !canWrite();
  doubtHistory();
  forgetTable();
  fill(tree, level(""));
}

/** Open the tree down to the chosen key or prefix. */
function reveal() {
  const key = state.params.key ?? state.params.prefix;
  const parents = split(key ?? "").parents.map(([path]) => path);
  for (const parent of parents) if (parent !== state.params.prefix) state.opened.add(parent);
  const paths = key ? [...new Set(["", ...parents, key])] : [];
  state.trail = new Map(paths.slice(1).map((path, index) => [paths[index], path]));
  for (const node of tree.querySelectorAll("a, ul")) node.update();
  placeTabStop();
}

/** List the children of a prefix: from the first, or from one on the trail that is not shown. */
function level(prefix) {
  const list = h("ul");
  const readFrom = (start) => read("children", { prefix, start });
  const find = (path) => [...list.children].find((row) => row.path === path);
  const append = ({ children, next }) => {
    list.append(...children.map(item));
    if (next) list.append(pageButton("Show more", next));
  };
  const restart = (listing, start) => {
    list.isPartial = Boolean(start || listing.next);
    fill(list, start && pageButton("Show from the first", ""));
    append(listing);
  };
  const pageButton = (text, start) => {
    const row = h(
      "li",
      button(text, () => (row.loading ??= turn()), "quiet"),
    );
    const turn = async () => {
      try {
        const listing = await readFrom(start);
        if (!row.parentNode) return;
        row.remove();
        (start ? append : restart)(listing);
        find(listing.children[0]?.path)?.firstChild.focus();
      } catch (error) {
        fill(
          row,
          failure(error, () => row.replaceWith(pageButton(text, start))),
        );
      }
    };
    return row;
  };
  list.update = async () => {
    const wanted = state.trail.get(prefix);
    if (!wanted || !list.isPartial || find(wanted)) return;
    const listing = await readFrom(wanted).catch(() => null);
    if (wanted === state.trail.get(prefix) && listing?.children[0]?.path === wanted)
      restart(listing, wanted);
  };
  return loaded(async () => {
    restart(await readFrom(""));
    list.update();
    return list.children.length ? list : empty("No keys.");
  });
}

function item({ path, name, is_prefix }) {
  const kind = is_prefix ? "prefix" : "key";
  const link = h(`a.mono.${kind}`, { href: href("keys", { [kind]: path }), title: path }, name);
  const row = Object.assign(h("li", link), { path });
  link.update = () => {
    const isChosen = state.params[kind] === path;
    if (isChosen && !link.ariaCurrent)
      requestAnimationFrame(() => link.scrollIntoView({ block: "nearest" }));
    link.ariaCurrent = isChosen ? "true" : null;
    if (!is_prefix) return;
    link.ariaExpanded = state.opened.has(path);
    if (!state.opened.has(path)) link.nextSibling?.remove();
    else if (!link.nextSibling) row.append(level(path));
  };
  if (is_prefix) {
    link.toggle = () => {
      if (!state.opened.delete(path)) state.opened.add(path);
      link.update();
    };
    link.addEventListener("click", link.toggle);
  }
  link.update();
  return row;
}

/** The tree is one tab stop: the focused row, or else the chosen one, or else the first. */
function placeTabStop() {
  const stops = [...tree.querySelectorAll("a, button")];
  const stop =
    stops.find((one) => one === document.activeElement) ??
    tree.querySelector("[aria-current]") ??
    stops[0];
  for (const one of stops) one.tabIndex = one === stop ? 0 : -1;
}

function onkeydown(event) {
  const { target, key } = event;
  const stops = [...tree.querySelectorAll("a, button")];
  const index = stops.indexOf(target);
  const isOpen = target.ariaExpanded === "true";
  const action = {
    ArrowDown: () => stops[index + 1]?.focus(),
    ArrowUp: () => stops[index - 1]?.focus(),
    Home: () => stops[0].focus(),
    End: () => stops.at(-1).focus(),
    ArrowRight: () => (isOpen ? stops[index + 1]?.focus() : target.toggle?.()),
    ArrowLeft: () =>
      isOpen ? target.toggle() : target.closest("ul")?.closest("li")?.firstChild.focus(),
  }[key];
  if (!action || event.altKey || event.metaKey) return;
  event.preventDefault();
  action();
}
