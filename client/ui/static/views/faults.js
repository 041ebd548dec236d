// The Faults view: kill and pause nodes, inject and remove faults, and watch the effect on traffic.

import { formatClock, formatDuration, formatNumber } from "../charts.js";
import { actionButton, badge, card, commandLine, emptyState, nodeName, statusBadge, table } from "../components.js";
import { h } from "../render.js";
import { store } from "../store.js";
import { timeAxis } from "../timeline.js";
import { faultForm } from "./fault_form.js";
import { requestsChart } from "./traffic.js";

const WINDOW_S = 60;

function contactText(node) {
  if (node.status !== "up") return "–";
  const others = store.cluster.nodes.filter((other) => other !== node).map((other) => other.name);
  const missing = others.filter((name) => !node.sample.peers_up.includes(name));
  if (!missing.length) return others.length ? "all others" : "–";
  return missing.length === others.length ? "no other node" : `all but ${missing.join(", ")}`;
}

function nodeRow(node) {
  return h(
    "tr",
    { key: node.name },
    h("td", {}, nodeName(node.name)),
    h("td", {}, statusBadge(node)),
    h("td", { class: "muted" }, contactText(node)),
    h(
      "td",
      {},
      h(
        "div",
        { class: "buttons" },
        node.buttons.map((button) => actionButton(button, { subject: node.name })),
      ),
    ),
  );
}

function faultRow(fault) {
  const remove = actionButton(fault.remove, { subject: `${fault.kind} ${fault.target}`, group: "faults" });
  return h(
    "tr",
    { key: fault.id },
    h("td", {}, badge(fault.kind, "warning")),
    h("td", {}, fault.target, " ", h("span", { class: "muted" }, fault.settings)),
    h("td", { class: "number" }, fault.hits ? formatNumber(fault.hits) : "–"),
    h("td", { class: "number" }, formatDuration(Math.ceil(fault.expires_in_s))),
    h("td", {}, h("div", { class: "buttons" }, remove)),
  );
}

function activeFaultsCard() {
  const { faults } = store.cluster;
  return card(
    { title: "Active faults", aside: actionButton(store.setup.heal) },
    faults.length
      ? table(["Fault", "Target", { number: "Hits" }, { number: "Ends in" }, ""], faults.map(faultRow))
      : emptyState("No fault is active. Every fault that you inject ends by itself when its time is up."),
  );
}

function activityCard() {
  const items = store.activity.map((entry) =>
    h(
      "li",
      { key: entry.id },
      h("time", { class: "muted" }, formatClock(entry.time)),
      commandLine(entry.command),
      h("span", { class: "muted" }, entry.outcome === "failed" && [badge("failed", "bad"), " "], entry.message),
    ),
  );
  return card(
    { title: "Commands" },
    items.length
      ? h("ol", { class: "activity" }, items)
      : emptyState("Everything that you do on this page is listed here as a command, ready to paste into a script."),
  );
}

export function faultsView() {
  const nodes = card(
    { title: "Nodes" },
    table(["Node", "State", "Connected to", ""], store.cluster.nodes.map(nodeRow)),
  );
  const traffic = card({ title: "Requests per second" }, requestsChart(timeAxis(WINDOW_S), 170));
  return [
    h("div", { class: "halves controls" }, nodes, faultForm()),
    h("div", { class: "halves controls" }, activeFaultsCard(), traffic),
    activityCard(),
  ];
}
