// Draws the grid of shards by nodes, with the role and the lag of every replica.

import { formatNumber, toneClass } from "../charts.js";
import { badge, card, nodeName, shardLink } from "../components.js";
import { nodeTone } from "../labels.js";
import { h } from "../render.js";
import { latestTime, stalledShards, store } from "../store.js";

const SLIDE_MS = 900;
const FRESH_MOVE_S = 0.5;
const INITIALS = { leader: "L", follower: "F", candidate: "C", moving: "→", absent: "×" }; // for narrow cells

/** Return the CSS class and the text of a replica's chip. */
function describeReplica(replica) {
  if (!replica.role) return replica.stage === "learner" ? ["moving", "joining"] : ["absent", "no reply"];
  if (replica.role === "quarantined") return ["absent", "quarantined"];
  if (replica.role === "leader") return ["leader", "leader"];
  if (replica.stage === "learner") return ["moving", "copying"];
  if (replica.stage === "leaving") return ["moving", "leaving"];
  return replica.role === "follower" ? ["follower", "follower"] : ["candidate", "candidate"];
}

/** Slide the chip of a new replica into place, from the node that it replaces or else from the leader that feeds it. */
function slideIn(element, shard, node) {
  const move = store.moves.get(shard.shard);
  if (move?.to !== node || latestTime() - move.time > FRESH_MOVE_S) return;
  const source = [...element.closest("tr").cells].find((cell) => cell.dataset.node === (move.from ?? shard.leader));
  if (!source || matchMedia("(prefers-reduced-motion: reduce)").matches) return;
  const distance = source.offsetLeft - element.parentElement.offsetLeft;
  element.animate({ transform: [`translateX(${distance}px)`, "none"] }, { duration: SLIDE_MS, easing: "ease-in-out" });
}

function replicaChip(shard, replica) {
  const [className, text] = describeReplica(replica);
  const lag = replica.lag ? `${replica.lag} log entries behind` : "";
  return h(
    "span",
    {
      class: `chip ${className} ${toneClass(nodeTone(replica.node))}`,
      title: lag ? `${text}, ${lag}` : text,
      created: (element) => slideIn(element, shard, replica.node),
    },
    h("span", { class: "role", "data-initial": INITIALS[className] }, text),
    lag && h("span", { class: "lag" }, `−${formatNumber(replica.lag)}`),
  );
}

function shardState(shard) {
  const move = store.moves.get(shard.shard);
  const { level, without_majority: withoutMajority } = store.cluster.health;
  if (withoutMajority.includes(shard.shard)) return badge("no majority", "bad");
  if (!shard.leader) return level === "unknown" ? badge("unknown", "muted") : badge("no leader", "warning");
  const stalled = stalledShards().find((candidate) => candidate.shard === shard.shard);
  if (stalled) return stalled.errors ? badge("failing", "bad") : badge("waiting", "warning");
  if (move) return h("span", { class: "move" }, `${move.from ?? "new"} → ${move.to}`);
  return h("span", { class: "muted" }, `term ${shard.term}`);
}

/** Draw a shard's requests a second, over a bar that shows its share of the busiest shard's. */
function requestRate(shard, highestRate) {
  const share = highestRate ? shard.requests_per_s / highestRate : 0;
  const text = formatNumber(Math.round(shard.requests_per_s));
  return h("td", { class: "shard-rate", css: { "--share": `${Math.round(100 * share)}%` } }, text);
}

function shardRow(shard, isSelected, highestRate) {
  const cells = store.cluster.nodes.map(({ name }) => {
    const replica = shard.replicas.find((candidate) => candidate.node === name);
    return h("td", { key: name, "data-node": name }, replica && replicaChip(shard, replica));
  });
  return h(
    "tr",
    { key: shard.shard, class: isSelected ? "selected" : null },
    h("th", { scope: "row" }, shardLink(shard.shard)),
    cells,
    requestRate(shard, highestRate),
    h("td", { class: "shard-state" }, shardState(shard)),
  );
}

/** Draw the grid, and highlight the shard with the number `selectedShard`. */
export function replicaGrid(selectedShard) {
  const { nodes, shards } = store.cluster;
  const headings = nodes.map((node) => h("th", { key: node.name, scope: "col" }, nodeName(node.name)));
  const rateAttributes = { scope: "col", class: "rate-heading", title: "Without Redis and Memcached commands" };
  const rateHeading = h("th", rateAttributes, "requests/s");
  const highestRate = Math.max(...shards.map((shard) => shard.requests_per_s));
  const grid = h(
    "table",
    { class: "grid", css: { "--nodes": nodes.length } },
    h("thead", {}, h("tr", {}, h("td", {}), headings, rateHeading, h("td", {}))),
    h(
      "tbody",
      {},
      shards.map((shard) => shardRow(shard, shard.shard === selectedShard, highestRate)),
    ),
  );
  return card(
    { title: "Replicas", aside: h("span", { class: "muted" }, "−12 means 12 log entries behind the leader") },
    h("div", { class: "scroll", tabindex: 0 }, grid),
    h("p", { class: "muted grid-legend" }, "L leader · F follower · C candidate · → moving · × no reply"),
  );
}
