// The page's frame: the tabs, the cluster's health, and the result of the latest action. Start reading here.

import { badge, commandLine, emptyState } from "./components.js";
import { h, render } from "./render.js";
import { currentRoute } from "./route.js";
import { follow, redraw, store } from "./store.js";
import { clusterView } from "./views/cluster.js";
import { explainView } from "./views/explain.js";
import { faultsView } from "./views/faults.js";
import { movesView } from "./views/moves.js";
import { servicesView } from "./views/services.js";
import { shardView } from "./views/shard.js";
import { trafficView } from "./views/traffic.js";

const VIEWS = [
  { name: "cluster", title: "Cluster", draw: clusterView },
  { name: "explain", title: "Explain", draw: explainView },
  { name: "shards", title: "Shards", draw: shardView },
  { name: "moves", title: "Moves", draw: movesView },
  { name: "traffic", title: "Traffic", draw: trafficView },
  { name: "faults", title: "Faults", draw: faultsView },
  { name: "services", title: "Services", draw: servicesView },
];
const TOAST_SHOWN_S = { running: Infinity, done: 6, failed: 20 };
const OUTCOME_TONES = { running: "muted", done: "good", failed: "bad" };
const HEALTH_TONES = { healthy: "good", degraded: "warning", unavailable: "bad", down: "bad", unknown: "muted" };

/** Return the server's judgement, which is that of `tenfold status`, unless the page has no current one. */
function currentHealth() {
  if (!store.connected) return { level: "unknown", summary: "the dashboard's server does not answer" };
  return store.cluster?.health ?? { level: "unknown", summary: "connecting" };
}

function header(current, health) {
  const tabs = VIEWS.map((view) =>
    h("a", { href: `#${view.name}`, "aria-current": view === current ? "page" : null }, view.title),
  );
  return h(
    "header",
    { class: "top" },
    h("h1", { class: "brand" }, "Tenfold"),
    h("nav", { "aria-label": "Views" }, tabs),
    h(
      "div",
      { class: "health", role: "status" },
      badge(health.level, HEALTH_TONES[health.level]),
      " ",
      h("span", { class: "summary" }, health.summary),
    ),
  );
}

function disconnectedBanner() {
  const advice = ["Run ", h("code", {}, "tenfold ui"), " again and open the new URL."];
  return h(
    "p",
    { class: "banner tone-bad", role: "alert" },
    "The dashboard's server has stopped, so this page is out of date. ",
    advice,
  );
}

function content(view, route) {
  if (!store.cluster) return null;
  if (store.cluster.problem) return h("section", { class: "card" }, emptyState(store.cluster.problem));
  return view.draw(route);
}

/** The latest action with its command line. The container stays, so that screen readers announce its changes. */
function toast() {
  const [entry] = store.activity;
  const isShown = entry && Date.now() / 1000 - (entry.endTime ?? entry.time) < TOAST_SHOWN_S[entry.outcome];
  const parts = isShown && [
    h("p", {}, badge(entry.outcome, OUTCOME_TONES[entry.outcome]), entry.outcome !== "running" && entry.message),
    commandLine(entry.command),
  ];
  return h("div", { class: "toast", role: "status", "aria-label": "Latest action" }, parts);
}

function draw() {
  if (document.hidden) return;
  const route = currentRoute();
  const view = VIEWS.find((candidate) => candidate.name === route.view) ?? VIEWS[0];
  const health = currentHealth();
  document.title = `${health.level} · Tenfold`;
  render(
    document.getElementById("app"),
    header(view, health),
    !store.connected && disconnectedBanner(),
    h("main", { key: view.name, class: store.connected ? null : "stale" }, content(view, route)),
    toast(),
  );
}

addEventListener("hashchange", redraw);
document.addEventListener("visibilitychange", redraw);
draw();
follow(draw);
