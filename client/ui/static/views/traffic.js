// The Traffic view: requests, errors and latency by protocol, the leaders over time, and all events.

import { get } from "../api.js";
import { LaneChart, TimeChart, formatClock, formatDuration, formatNumber, toneClass } from "../charts.js";
import { badge, card, chart, emptyState, eventList, refusalBanner, segmented, table } from "../components.js";
import { countShards } from "../labels.js";
import { h } from "../render.js";
import { latestTime, redraw, stalledShards, store } from "../store.js";
import {
  NO_LEADER,
  brokenConnectionsSeries,
  clientSeries,
  leaderLanes,
  protocolSeries,
  protocolTone,
  timeAxis,
} from "../timeline.js";
import { clientsButton } from "./clients.js";

const WINDOWS = [
  [60, "1 min"],
  [300, "5 min"],
  [900, "15 min"],
];
const QUANTILES = [
  ["p50_s", "median"],
  ["p99_s", "p99"],
];
const CATEGORIES = [
  ["", "All"],
  ["election", "Elections"],
  ["node", "Nodes"],
  ["fault", "Faults"],
  ["lock", "Locks"],
  ["membership", "Membership"],
];
const TRACING = [
  [true, "Live"],
  [false, "Paused"],
];
const OPERATIONS_WINDOW_S = 10; // as in monitor.py
const EVENTS_SHOWN = 200;
const FAILOVER_EVENTS_SHOWN = 2; // the latest loss of a primary, and its end
const NO_REQUESTS = "No requests in this period";

const choices = { windowS: 60, quantile: "p99_s", category: "", isTracing: true };
const trace = { requests: [], lost: 0, error: "", sample: null };

function chooser(label, name, options) {
  return segmented(label, options, choices[name], (value) => {
    choices[name] = value;
    redraw();
  });
}

/** The chart of requests per second, which the Faults view shows too. */
export function requestsChart(axis, height) {
  const options = {
    label: "Requests per second",
    height,
    empty: `${NO_REQUESTS}. Run a client.`,
  };
  return chart(TimeChart, options, { ...axis, series: protocolSeries(axis.start, "requests_per_s", 0) });
}

/** Return whether clients may have had errors since `start` that no node has counted. */
function wasDisturbed(start) {
  const points = store.points.filter((point) => point.time_s >= start);
  const clientPoints = store.clientPoints.filter((point) => point.time_s >= start);
  return (
    points.some((point) => point.faults.length || point.leaders.includes("")) ||
    clientPoints.at(-1)?.errors > clientPoints[0]?.errors
  );
}

/** Warn that the nodes' figures leave out the requests that an outage affects. */
function outageBanner() {
  const { nodes, shards } = store.cluster;
  const failing = stalledShards().filter((shard) => shard.errors);
  const isUnavailable = (shard) => !shard.leader || failing.some((other) => other.shard === shard.shard);
  const unavailable = shards.filter(isUnavailable);
  if (!unavailable.length && nodes.some((node) => node.status === "up")) return null;
  const subject = unavailable.length ? countShards(unavailable) : "The cluster";
  return h(
    "div",
    { class: "banner outage tone-bad", role: "alert", "aria-label": "Outage" },
    h(
      "p",
      {},
      h("b", {}, `${subject} cannot serve requests. `),
      "Those requests wait or fail in their clients, so the nodes' counts of errors and latency leave them out.",
    ),
    clientsButton(),
  );
}

function clientsChartCard(axis) {
  const series = clientSeries(axis.start);
  const options = { label: "Requests of the clients", height: 170 };
  const aside = h("span", { class: "muted" }, "measured by the clients of the Cluster view");
  return series.length > 0 && card({ title: options.label, aside }, chart(TimeChart, options, { ...axis, series }));
}

function errorsCard(axis) {
  const series = [...protocolSeries(axis.start, "errors_per_s", 0), brokenConnectionsSeries(axis.start)].filter(
    ({ points }) => points.some(([, value]) => value),
  );
  const failovers = store.events.filter((event) => event.category === "failover" && event.time_s >= axis.start);
  const sentences = failovers
    .slice(-FAILOVER_EVENTS_SHOWN)
    .map((event) => `${formatClock(event.time_s)} ${event.text}.`);
  // Only the nodes count errors, and a client also fails if it reaches none or gives up waiting.
  const mayMissErrors = failovers.length > 0 || wasDisturbed(axis.start);
  const empty = mayMissErrors ? "Clients may have had errors that no node saw" : "No errors in this period";
  const options = { label: "Errors per second", height: 170 };
  return card(
    { title: options.label, aside: h("span", { class: "muted" }, "only those that a node returned") },
    sentences.length > 0 &&
      h(
        "div",
        { class: "banner failover tone-bad" },
        sentences.map((sentence) => h("p", {}, sentence)),
      ),
    chart(TimeChart, options, { ...axis, series, empty }),
  );
}

function latencyCard(axis) {
  const options = { label: "Latency", height: 170, logarithmic: true, formatValue: formatDuration, empty: NO_REQUESTS };
  return card(
    { title: options.label, aside: chooser("Quantile", "quantile", QUANTILES) },
    chart(TimeChart, options, { ...axis, series: protocolSeries(axis.start, choices.quantile, null) }),
  );
}

function operationRow(traffic, mayMissErrors) {
  const protocol = h("span", { class: `node-name ${toneClass(protocolTone(traffic.protocol))}` }, traffic.protocol);
  const figures = [
    formatNumber(traffic.requests_per_s),
    mayMissErrors && !traffic.errors_per_s ? "?" : formatNumber(traffic.errors_per_s),
    formatDuration(traffic.p50_s),
    formatDuration(traffic.p99_s),
  ];
  return h(
    "tr",
    { key: `${traffic.protocol} ${traffic.operation}` },
    h("td", {}, protocol),
    h("td", { class: "mono operation" }, traffic.operation),
    figures.map((text) => h("td", { class: "number" }, text)),
  );
}

function operationsCard() {
  const { operations } = store.cluster;
  const mayMissErrors = wasDisturbed(latestTime() - OPERATIONS_WINDOW_S);
  const rows = operations.map((traffic) => operationRow(traffic, mayMissErrors));
  const columns = [
    "Protocol",
    "Operation",
    ...["Per second", "Errors", "Median", "Worst p99"].map((number) => ({ number })),
  ];
  return card(
    { title: "Operations", aside: h("span", { class: "muted" }, "last 10 seconds") },
    operations.length
      ? h("div", { class: "scroll short", tabindex: 0 }, table(columns, rows))
      : emptyState("No node has answered a request in the last 10 seconds."),
  );
}

/** Fetch the list of requests once for each sample. The server stops tracing when these calls stop. */
async function refreshRequests() {
  if (!choices.isTracing || document.hidden || trace.sample === store.points.at(-1)) return;
  trace.sample = store.points.at(-1);
  Object.assign(trace, await get("requests").catch((error) => ({ error: error.message })));
  redraw();
}

function requestRow(line) {
  return h(
    "tr",
    {},
    h("td", { class: "muted", title: `from ${line.client}` }, formatClock(line.time)),
    h("td", {}, line.node),
    h("td", {}, h("span", { class: `node-name ${toneClass(protocolTone(line.protocol))}` }, line.protocol)),
    h("td", { class: "mono request-text" }, line.summary),
    h(
      "td",
      { class: "request-text" },
      line.fault ? [badge(line.fault, "warning"), " "] : "",
      line.outcome === "ok" ? line.result || "ok" : [badge(line.outcome, "bad"), " ", line.result],
    ),
    h("td", { class: "number" }, formatDuration(line.duration_ms / 1000)),
  );
}

function latestRequestsCard() {
  refreshRequests();
  const columns = ["Time", "Node", "Protocol", "Request", "Result", { number: "Duration" }];
  const notice = trace.error || (trace.lost ? `${formatNumber(trace.lost)} requests came too fast to be listed.` : "");
  return card(
    { title: "Latest requests", aside: chooser("Tracing", "isTracing", TRACING) },
    notice && h("p", { class: "muted" }, notice),
    trace.requests.length
      ? h("div", { class: "scroll short", tabindex: 0 }, table(columns, trace.requests.map(requestRow)))
      : emptyState("No client has sent a request since this view was opened."),
  );
}

function eventsCard() {
  const events = store.events.filter((event) => !choices.category || event.category === choices.category);
  return card(
    { title: "Events", aside: chooser("Kind of event", "category", CATEGORIES) },
    events.length
      ? h("div", { class: "scroll short", tabindex: 0 }, eventList(events.slice(-EVENTS_SHOWN)))
      : emptyState("No such event has happened yet."),
  );
}

export function trafficView() {
  const axis = timeAxis(choices.windowS);
  const leaderOptions = { label: "Leader of each shard", laneHeight: 20, empty: "No node has responded yet" };
  return [
    refusalBanner(),
    store.cluster.health.level !== "unknown" && outageBanner(),
    clientsChartCard(axis),
    card({ title: "Requests per second", aside: chooser("Period", "windowS", WINDOWS) }, requestsChart(axis, 200)),
    h("div", { class: "halves" }, errorsCard(axis), latencyCard(axis)),
    h("div", { class: "halves" }, operationsCard(), eventsCard()),
    latestRequestsCard(),
    card(
      { title: "Leaders" },
      chart(LaneChart, leaderOptions, { ...axis, lanes: leaderLanes(axis.start), legend: [NO_LEADER] }),
    ),
  ];
}
