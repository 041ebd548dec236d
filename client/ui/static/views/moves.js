// The Moves view: which shards and keys each node has received, and why those.

import { toneClass } from "../charts.js";
import { actionButton, badge, card, commandLine, emptyState, nodeName, shardLink } from "../components.js";
import { createFeed, feedError } from "../feed.js";
import { METADATA_SHARD, nodeTone, plural, shardName } from "../labels.js";
import { keyField, lookup } from "../lookup.js";
import { clockwiseStrip } from "../positions.js";
import { h } from "../render.js";
import { store } from "../store.js";

const HASH_DIGITS_SHOWN = 8;
const LABELLED_SHARDS_MAX = 16;
const STATE_BADGES = { done: ["done", "good"], copying: ["copying", "warning"], gone: ["no longer there", "muted"] };

const readMoves = createFeed("moves");

function lookupResult(arrivals) {
  if (!lookup.location) return "";
  const { shard, hash } = lookup.location;
  const fates = arrivals
    .flatMap(({ node, moves }) => moves.filter((move) => move.shard === shard).map((move) => ({ ...move, node })))
    .toSorted((a, b) => a.epoch - b.epoch)
    .map(({ source, node }) => (source ? ` One of its copies moved from ${source} to ${node}.` : ` ${node} got a copy.`));
  const place = ["Its hash starts with ", h("code", {}, hash.slice(0, HASH_DIGITS_SHOWN)), ", so it is in "];
  return [place, shardLink(shard), ".", fates.length ? fates : " None of the moves below concerns it."];
}

/** The whole hash space from left to right, with the ranges that a node has received. */
function hashStrip({ node, moves }) {
  const shards = store.cluster.shards.filter(({ shard }) => shard !== METADATA_SHARD);
  const ranges = shards.map(({ shard }) => {
    const hasMoved = moves.some((move) => move.shard === shard);
    const title = `${shardName(shard)}: ${hasMoved ? `copied to ${node}` : "not copied"}`;
    return h("span", { class: hasMoved ? "moved" : null, title }, shards.length <= LABELLED_SHARDS_MAX && shard);
  });
  const description = "The hash ranges. The list below has those that moved.";
  return h(
    "figure",
    { class: `hash-strip ${toneClass(nodeTone(node))}` },
    h("div", { role: "img", "aria-label": description }, ranges),
    h(
      "figcaption",
      { class: "muted" },
      h("code", {}, "0000…"),
      `Filled shards were copied to ${node}`,
      h("code", {}, "ffff…"),
    ),
  );
}

function keysOf({ shard, keys }) {
  if (shard === METADATA_SHARD) return "It has the shard map, and no keys.";
  if (!keys) return "Its keys cannot be read now.";
  const examples = keys.first.map((key) => [" ", h("code", {}, key)]);
  const count = h("b", {}, `${keys.has_more ? "At least " : ""}${plural(keys.count, "key")}`);
  return [count, examples.length > 0 && [keys.count > examples.length ? ", such as" : ":", examples]];
}

/** Draw the nodes that a move's reason names, if it is the ring. Nodes that joined later had no say in it. */
function positionsNamedBy({ shard, why }) {
  return why.includes("Clockwise") && clockwiseStrip(shard, why.split(/[ ,.]+/));
}

function moveItem(move, node) {
  const hashes = move.hashes.map((hash) => hash.slice(0, HASH_DIGITS_SHOWN)).join(" to ");
  return h(
    "li",
    { key: move.shard },
    h("div", {}, h("b", {}, shardLink(move.shard)), hashes && h("p", { class: "muted mono" }, hashes)),
    h(
      "div",
      {},
      h("p", {}, move.source ? nodeName(move.source) : "new", " → ", nodeName(node)),
      badge(...STATE_BADGES[move.state]),
    ),
    h("p", { class: "keys" }, keysOf(move)),
    h("div", {}, h("p", {}, h("b", {}, "Why: "), move.why), positionsNamedBy(move)),
  );
}

function arrivalCard(arrival) {
  const items = arrival.moves.map((move) => moveItem(move, arrival.node));
  return card(
    { title: `Moved to ${arrival.node}`, className: "explanation" },
    h("p", {}, arrival.summary),
    hashStrip(arrival),
    h("ol", { class: "moves" }, items),
  );
}

export function movesView() {
  const feed = readMoves();
  const arrivals = feed.data?.nodes ?? [];
  const addNode = store.cluster.add_node && actionButton(store.cluster.add_node, { className: "primary" });
  return [
    card(
      { title: "Which keys move when a node joins?", className: "explanation", aside: addNode },
      h(
        "p",
        {},
        "A key never changes its shard, because each shard owns a fixed range of hashes. Whole replicas of shards move ",
        "instead, and only as many as even out the nodes. Consistent hashing chooses which: each node has many points ",
        "on the hash ring, and a shard belongs on the first nodes after the start of its range.",
      ),
      arrivals.length > 0 && [
        keyField("Type a key to see whether it moved"),
        h("p", { role: "status", "aria-label": "Fate of the key" }, lookupResult(arrivals)),
        h(
          "p",
          { class: "muted" },
          "The counts are of the key-value store now. Other services' data moves with its shard too.",
        ),
      ],
      feed.data && commandLine(feed.data.command),
    ),
    feedError(feed),
    arrivals.map(arrivalCard),
    feed.data &&
      !arrivals.length &&
      h("section", { class: "card" }, emptyState("No replica has moved yet. Write some keys, and add a node.")),
  ];
}
