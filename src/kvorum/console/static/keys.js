// The Keys view: the tree, beside the pane of a key, a prefix or the leases.

import { call, session } from "./api.js";
import { createKey } from "./edit.js";
import { keyPane } from "./key.js";
import { leasesPane, prefixPane } from "./prefix.js";
import { button, empty, failure, fill, h, href, loaded } from "./ui.js";

const tree = h("nav.tree", { "aria-label": "Keys", onkeydown });
const pane = h("section.card.pane");
const opened = new Set();
let params = {};

export function keys(main, given, signal) {
  params = given;
  if (!tree.isConnected) {
    const actions = [
      session.allow_writes && button("New key", () => createKey(params.prefix ?? "")),
      button("Refresh", reloadTree),
    ];
    const links = h(
      "div.links",
      h("a", { href: "#keys" }, "Search"),
      h("a", { href: href("keys", { tab: "live" }) }, "Live"),
      h("a", { href: href("keys", { tab: "leases" }) }, "Leases"),
    );
    fill(main, h("section.card.side", h("div.bar", h("h1", "Keys"), actions), links, tree), pane);
    reloadTree();
  }
  const hadFocus = pane.contains(document.activeElement);
  fill(
    pane,
    (params.key ? keyPane : params.tab === "leases" ? leasesPane : prefixPane)(params, signal),
  );
  if (hadFocus) pane.querySelector("[aria-current], a, button")?.focus();
  reveal(signal);
}

addEventListener("keys-written", reloadTree);

function reloadTree() {
  fill(tree, level(""));
}

/** Open the tree down to the chosen key or prefix. The pane reports any error. */
async function reveal(signal) {
  const key = params.key ?? params.prefix;
  const { parents = [] } = key ? await call("parents", { key }, signal).catch(() => ({})) : {};
  for (const parent of parents) if (parent !== params.prefix) opened.add(parent);
  for (const link of tree.querySelectorAll("a")) link.update();
}

function level(prefix) {
  return loaded(async () => {
    const list = h("ul");
    const append = async (start) => {
      const { children, next } = await call("children", { prefix, start });
      list.append(...children.map(item));
      if (next) list.append(more(() => append(next)));
    };
    await append("");
    return list.children.length ? list : empty("No keys.");
  });
}

function more(append) {
  const row = h(
    "li",
    button(
      "Show more",
      async ({ target }) => {
        target.disabled = true;
        try {
          await append();
          row.nextElementSibling?.querySelector("a").focus();
          row.remove();
        } catch (error) {
          fill(
            row,
            failure(error, () => row.replaceWith(more(append))),
          );
        }
      },
      "quiet",
    ),
  );
  return row;
}

function item({ path, name, is_prefix }) {
  const kind = is_prefix ? "prefix" : "key";
  const link = h(`a.mono.${kind}`, { href: href("keys", { [kind]: path }), title: path }, name);
  const row = h("li", link);
  link.update = () => {
    const isChosen = params[kind] === path;
    if (isChosen && !link.ariaCurrent)
      requestAnimationFrame(() => link.scrollIntoView({ block: "nearest" }));
    link.ariaCurrent = isChosen ? "true" : null;
    if (!is_prefix) return;
    link.ariaExpanded = opened.has(path);
    if (!opened.has(path)) link.nextSibling?.remove();
    else if (!link.nextSibling) row.append(level(path));
  };
  if (is_prefix) {
    link.toggle = () => {
      if (!opened.delete(path)) opened.add(path);
      link.update();
    };
    link.addEventListener("click", link.toggle);
  }
  link.update();
  return row;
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
