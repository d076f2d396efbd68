// The router. A URL is #VIEW?PARAMETERS; a view is a function (main, parameters, signal).

import { call } from "./api.js";
import { backups } from "./backups.js";
import { cluster } from "./cluster.js";
import { drawHeader, shortEndpoint } from "./header.js";
import { pollHealth } from "./health.js";
import { keys } from "./keys.js";
import { page } from "./page.js";
import { space } from "./space.js";
import { failure, fill, h } from "./ui.js";
import { restoreUndos } from "./undo.js";

const VIEWS = { cluster, keys, space, backups };
const main = document.querySelector("main");

async function route() {
  page.view.abort();
  page.view = new AbortController();
  const { signal } = page.view;
  if (location.hash.startsWith("#token=")) {
    localStorage.setItem("token", location.hash.slice("#token=".length));
    history.replaceState(null, "", "#cluster");
    if (page.session && page.token !== localStorage.getItem("token")) return location.reload();
  }
  try {
    if (!page.session) await connect(signal);
  } catch (error) {
    if (!signal.aborted) fill(main, h("h1", "Kvorum console"), failure(error, route));
    return;
  }
  const [, wanted, query] = location.hash.match(/^#?(\w*)\??(.*)/);
  const name = Object.hasOwn(VIEWS, wanted) ? wanted : "cluster";
  for (const link of document.querySelectorAll("header nav a")) {
    link.ariaCurrent = link.hash === `#${name}` ? "page" : null;
    if (link.ariaCurrent)
      document.title = `${shortEndpoint()} · ${link.textContent} · Kvorum console`;
  }
  main.className = name;
  VIEWS[name](main, Object.fromEntries(new URLSearchParams(query)), signal);
}

async function connect(signal) {
  page.token = localStorage.getItem("token");
  page.session = await call("session", {}, signal);
  drawHeader();
  restoreUndos();
  pollHealth();
}

const root = document.documentElement;
root.style.colorScheme = localStorage.getItem("theme") ?? "";
document.querySelector("#theme").addEventListener("click", () => {
  const theme = root.style.colorScheme;
  const isDark = theme ? theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  root.style.colorScheme = isDark ? "light" : "dark";
  localStorage.setItem("theme", root.style.colorScheme);
});
addEventListener("hashchange", route);
fill(main);
route();
