// Draws the hash ring: an arc for each shard in the colour of its leader, with thin arcs for its followers inside.
// The ticks outside are the positions of the nodes.

import { toneClass } from "../charts.js";
import { METADATA_SHARD, nodeTone, plural, shardName } from "../labels.js";
import { nodePositions } from "../positions.js";
import { h } from "../render.js";
import { store } from "../store.js";

const VIEW_RADIUS = 170;
const LABEL_RADIUS = 160;
const TICK_RADII = [142, 149];
const OUTER_RADIUS = 138;
const INNER_RADIUS = 106;
const FOLLOWER_SPACING = 7;
const FOLLOWERS_SHOWN = 4;
const GAP_TURNS = 0.003;
const HASH_DIGITS_SHOWN = 8;
const LABELLED_SHARDS_MAX = 32;

/** Return the coordinates at a fraction of the circle, clockwise from the top. */
function pointAt(turns, radius) {
  const angle = 2 * Math.PI * turns;
  return [radius * Math.sin(angle), -radius * Math.cos(angle)].map((coordinate) => Number(coordinate.toFixed(2)));
}

function arcTo(start, end, radius) {
  return `A${radius} ${radius} 0 ${Math.abs(end - start) > 0.5 ? 1 : 0} ${end > start ? 1 : 0} ${pointAt(end, radius)}`;
}

function label(turns, radius, className, text) {
  const [x, y] = pointAt(turns, radius);
  return h("text", { x, y, class: className }, text);
}

function followerArc(replica, index, start, end) {
  const radius = INNER_RADIUS - FOLLOWER_SPACING * (index + 1);
  const className = `ring-follower ${toneClass(nodeTone(replica.node))} ${replica.role ? "" : "absent"}`;
  return h("path", {
    key: replica.node,
    class: className,
    d: `M${pointAt(start, radius)}${arcTo(start, end, radius)}`,
  });
}

function shardArc(shard, shardCount, isSelected) {
  const gap = Math.min(GAP_TURNS, 0.1 / shardCount);
  const start = (shard.shard - 1) / shardCount + gap;
  const end = shard.shard / shardCount - gap;
  const middle = (start + end) / 2;
  const outline =
    `M${pointAt(start, OUTER_RADIUS)}${arcTo(start, end, OUTER_RADIUS)}` +
    `L${pointAt(end, INNER_RADIUS)}${arcTo(end, start, INNER_RADIUS)}z`;
  const { leader } = shard;
  const followers = shard.replicas.filter((replica) => replica.node !== leader);
  const tone = toneClass(leader ? nodeTone(leader) : "bad");
  return h(
    "g",
    { key: shard.shard, class: `ring-shard ${tone} ${leader ? "" : "leaderless"} ${isSelected ? "selected" : ""}` },
    h("title", {}, `${shardName(shard.shard)}: ${leader ? `led by ${leader}` : "no leader"}`),
    h("path", { class: "ring-arc", d: outline }),
    followers.slice(0, FOLLOWERS_SHOWN).map((replica, index) => followerArc(replica, index, start, end)),
    shardCount <= LABELLED_SHARDS_MAX && [
      label(middle, (OUTER_RADIUS + INNER_RADIUS) / 2, "ring-leader", leader || "×"),
      label(middle, LABEL_RADIUS, "ring-number", shard.shard),
    ],
  );
}

function positionTicks([node, turns]) {
  const [inner, outer] = TICK_RADII;
  const d = turns.map((turn) => `M${pointAt(turn, inner)}L${pointAt(turn, outer)}`).join("");
  const title = h("title", {}, `A position of ${node}`);
  return h("path", { key: node, class: `ring-positions ${toneClass(nodeTone(node))}`, d }, title);
}

/** A needle that points at a key's hash. It is rotated, so that it swings when the key changes. */
function needle(location) {
  return h(
    "g",
    { class: "ring-needle", css: { transform: `rotate(${location.position}turn)` } },
    h("line", { y1: -62, y2: -OUTER_RADIUS - 3 }),
    h("circle", { cy: -OUTER_RADIUS - 3, r: 4 }),
  );
}

/** Draw the ring. `location` is where the key that the user typed lives, or null. */
export function hashRing(location) {
  const shards = store.cluster.shards.filter((shard) => shard.shard !== METADATA_SHARD);
  const viewBox = [-VIEW_RADIUS, -VIEW_RADIUS, 2 * VIEW_RADIUS, 2 * VIEW_RADIUS].join(" ");
  const [title, subtitle] = location
    ? [shardName(location.shard), `hash ${location.hash.slice(0, HASH_DIGITS_SHOWN)}`]
    : [plural(shards.length, "shard"), `${plural(store.cluster.replication_factor, "replica")} each`];
  const description = "The hash ring. The table of replicas has the same information.";
  return h(
    "svg",
    { class: "ring", viewBox, role: "img", "aria-label": description },
    shards.map((shard) => shardArc(shard, shards.length, shard.shard === location?.shard)),
    h("g", {}, Object.entries(nodePositions()).map(positionTicks)),
    h("text", { y: -8, class: "ring-title" }, title),
    h("text", { y: 14, class: "ring-number" }, subtitle),
    location && needle(location),
  );
}
