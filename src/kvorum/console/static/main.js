// The router. A URL is #VIEW?PARAMETERS; a view is a function (main, parameters, signal).

import { call, session } from "./api.js";
import { backups } from "./backups.js";
import { cluster } from "./cluster.js";
import { pollHealth } from "./health.js";
import { keys } from "./keys.js";
import { drawSession } from "./reads.js";
import { space } from "./space.js";
import { failure, fill, h } from "./ui.js";

const VIEWS = { cluster, keys, space, backups };
const main = document.querySelector("main");
let current = new AbortController();

async function route() {
  current.abort();
  const { signal } = (current = new AbortController());
  if (location.hash.startsWith("#token=")) {
    localStorage.setItem("token", location.hash.slice("#token=".length));
    history.replaceState(null, "", "#cluster");
    delete session.endpoints;
  }
  try {
    if (!session.endpoints) await connect(signal);
  } catch (error) {
    if (!signal.aborted) fill(main, h("h1", "Kvorum console"), failure(error, route));
    return;
  }
  const [, wanted, query] = location.hash.match(/^#?(\w*)\??(.*)/);
  const name = Object.hasOwn(VIEWS, wanted) ? wanted : "cluster";
  for (const link of document.querySelectorAll("header nav a")) {
    link.ariaCurrent = link.hash === `#${name}` ? "page" : null;
    if (link.ariaCurrent) document.title = `${link.textContent} · Kvorum console`;
  }
  main.className = name;
  VIEWS[name](main, Object.fromEntries(new URLSearchParams(query)), signal);
}

async function connect(signal) {
  Object.assign(session, await call("session", {}, signal));
  drawSession();
  pollHealth();
}

const root = document.documentElement;
root.style.colorScheme = localStorage.getItem("theme") ?? "";
document.querySelector("#theme").addEventListener("click", () => {
  const theme = root.style.colorScheme;
  const isDark = theme ? theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  localStorage.setItem("theme", (root.style.colorScheme = isDark ? "light" : "dark"));
});
addEventListener("hashchange", route);
route();
