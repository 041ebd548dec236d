// The Cluster view: the nodes, the clients, the hash ring with the key lookup, the grid of replicas, and events.

import {
  actionButton,
  card,
  emptyState,
  eventList,
  nodeName,
  nodeState,
  refusalBanner,
  statusBadge,
} from "../components.js";
import { plural, shardName } from "../labels.js";
import { keyField, lookup } from "../lookup.js";
import { clockwiseStrip } from "../positions.js";
import { h } from "../render.js";
import { store } from "../store.js";
import { clientsCard } from "./clients.js";
import { replicaGrid } from "./grid.js";
import { hashRing } from "./ring.js";

const EVENTS_SHOWN = 6;
const DELIVERY_PROBLEMS_SHOWN = 4;
const ROUTINE_EVENTS = ["election started", "leader stepped down"]; // every change of leader has them

function nodeFacts(node) {
  const { shards } = store.cluster;
  const replicas = shards.filter((shard) => shard.replicas.some((replica) => replica.node === node.name)).length;
  const reason = node.sample.refusal || node.trouble || "no reply";
  if (node.status !== "up") return [plural(replicas, "replica"), reason];
  const led = shards.filter((shard) => shard.leader === node.name).length;
  const { resident_bytes: memoryBytes, cpu_cores: cores } = node.sample;
  const postgres = store.cluster.postgres.primary === node.name ? " · Postgres primary" : "";
  return [
    `${plural(replicas, "replica")}, leads ${led}${postgres}`,
    `${Math.round(memoryBytes / 2 ** 20)} MiB · ${Math.round(cores * 100)}% CPU`,
  ];
}

/** Return short labels for what is unusual about a node, such as the faults that name it. */
function nodeRemarks(node) {
  const { faults, health } = store.cluster;
  const remarks = faults.filter((fault) => fault.nodes.includes(node.name)).map((fault) => fault.kind);
  if (node.name in health.broken_links) remarks.unshift(`cannot reach ${health.broken_links[node.name].join(", ")}`);
  if (node.sample.disk_full && !remarks.includes("disk-full")) remarks.push("disk full");
  if (node.sample.trouble && !node.sample.disk_full) remarks.push(node.sample.trouble);
  return [...new Set(remarks)];
}

function nodeCard(node) {
  const remarks = nodeRemarks(node).join(", ");
  const [placement, resources] = nodeFacts(node);
  return h(
    "li",
    { key: node.name, class: "card node", "data-state": nodeState(node), "aria-label": `Node ${node.name}` },
    h(
      "div",
      { class: "node-title" },
      h("h2", {}, nodeName(node.name)),
      h("span", { class: "muted" }, node.sample.zone),
      statusBadge(node),
    ),
    h("p", {}, placement),
    remarks
      ? h("p", { class: "remark", title: remarks }, `▲ ${remarks}`)
      : h("p", { class: "muted", title: resources }, resources),
    h(
      "div",
      { class: "buttons" },
      node.buttons.map((button) => actionButton(button, { subject: node.name })),
    ),
  );
}

/** The buttons that concern no single node. Heal keeps its place, so that a fault moves no other button. */
function clusterButtons() {
  const { nodes, faults, is_local: isLocal, add_node: addNode } = store.cluster;
  const canHeal = faults.length > 0 || (isLocal && nodes.some((node) => node.status !== "up" || node.sample.disk_full));
  return h(
    "li",
    { class: "cluster-buttons" },
    actionButton(store.setup.heal, { className: canHeal ? "primary" : "", isDisabled: !canHeal }),
    addNode && actionButton(addNode),
  );
}

function stoppedBanner() {
  const start = actionButton({ ...store.setup.heal, label: "Start all nodes" }, { className: "primary" });
  return h(
    "p",
    { class: "banner tone-warning" },
    "The cluster is stopped. Its data is kept, and this page follows when it starts again.",
    start,
  );
}

function shortfallBanner() {
  const { shortfalls } = store.cluster;
  if (!shortfalls.length) return null;
  const reason = "Replicas that were rebuilt elsewhere do not return by themselves, and a new node starts empty.";
  return h(
    "div",
    { class: "banner tone-warning", role: "status", "aria-label": "Uneven replicas" },
    h("p", {}, h("b", {}, `${shortfalls.join("; ")}. `), reason),
    actionButton(store.setup.rebalance, { className: "primary" }),
  );
}

function deliveryBanner() {
  const problems = store.cluster.nodes.flatMap((node) => node.sample.delivery_problems);
  if (!problems.length) return null;
  const hidden = problems.length - DELIVERY_PROBLEMS_SHOWN;
  const lines = problems.slice(0, DELIVERY_PROBLEMS_SHOWN).concat(hidden > 0 ? [`and ${hidden} more`] : []);
  return h(
    "div",
    { class: "banner tone-warning", role: "status", "aria-label": "Deliveries" },
    h(
      "div",
      {},
      lines.map((line) => h("div", {}, line)),
    ),
  );
}

function lookupResult() {
  const { location } = lookup;
  const shard = location && store.cluster.shards.find((candidate) => candidate.shard === location.shard);
  if (!shard)
    return h(
      "span",
      { class: "muted" },
      "A key's hash is a point on the ring. The shard at that point stores the key.",
    );
  const { leader } = shard;
  const followers = shard.replicas.map((replica) => replica.node).filter((node) => node !== leader);
  return [
    h("b", {}, shardName(shard.shard)),
    leader ? `, led by ${leader}` : ", which has no leader",
    followers.length > 0 && `, with replicas on ${followers.join(", ")}`,
    ". ",
    h("span", { class: "muted" }, location.tag && `Only the tag {${location.tag}} is hashed.`),
  ];
}

function ringCard() {
  const nameOf = (node) => node.name;
  return card(
    { title: "Hash ring", className: "ring-card" },
    keyField("Type a key to see where it lives"),
    h("p", { class: "lookup", role: "status", "aria-label": "Location of the key" }, lookupResult()),
    hashRing(lookup.location),
    lookup.location
      ? clockwiseStrip(lookup.location.shard, store.cluster.nodes.map(nameOf))
      : h("p", { class: "muted" }, "The ticks are the nodes' positions. A shard prefers those that follow its start."),
  );
}

export function clusterView() {
  const { nodes, shards } = store.cluster;
  const events = store.events.filter((event) => !ROUTINE_EVENTS.includes(event.name)).slice(-EVENTS_SHOWN);
  return [
    store.cluster.health.level === "down" && stoppedBanner(),
    store.cluster.postgres.has_lost_primary &&
      h("p", { class: "banner tone-bad" }, "Postgres has no primary. Its connections broke, and new ones wait."),
    refusalBanner(),
    deliveryBanner(),
    h("ul", { class: "nodes", "aria-label": "Nodes" }, nodes.map(nodeCard), clusterButtons()),
    shortfallBanner(),
    clientsCard(),
    shards.length
      ? h("div", { class: "placement" }, ringCard(), replicaGrid(lookup.location?.shard))
      : card({ title: "Shards" }, emptyState("The shards appear as soon as a node responds.")),
    card(
      { title: "Latest events", aside: h("a", { href: "#traffic" }, "All events") },
      events.length
        ? eventList(events)
        : emptyState("Nothing has happened yet. Kill a node to see its shards elect new leaders."),
    ),
  ];
}
