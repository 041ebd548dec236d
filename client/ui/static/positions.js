// The positions of the nodes on the hash ring, as fractions of the circle, and a magnified view of some of them.

import { get } from "./api.js";
import { toneClass } from "./charts.js";
import { METADATA_SHARD, nodeTone, shardName } from "./labels.js";
import { h } from "./render.js";
import { redraw, store } from "./store.js";

const WIDTH = 340;
const MARGIN = 14;
const LINE_Y = 30;
const LABEL_ROWS_Y = [12, 50]; // Labels alternate between above and below the line, as positions can be very close.

const loaded = { nodes: "", positions: {} };

/** Return the positions by node. They depend only on the names, so they are fetched again only when those change. */
export function nodePositions() {
  const nodes = store.cluster.nodes.map((node) => node.name).join();
  if (nodes !== loaded.nodes) {
    loaded.nodes = nodes;
    get("positions").then(
      (positions) => {
        loaded.positions = positions;
        redraw();
      },
      () => (loaded.nodes = ""),
    );
  }
  return loaded.positions;
}

/** Return each of `nodes` with the distance from the start of a shard's range to its next position, nearest first. */
function nextClockwise(shard, nodes) {
  const start = (shard - 1) / store.cluster.shards.filter((other) => other.shard !== METADATA_SHARD).length;
  return Object.entries(nodePositions())
    .filter(([node]) => nodes.includes(node))
    .map(([node, turns]) => ({ node, distance: Math.min(...turns.map((turn) => (turn - start + 1) % 1)) }))
    .sort((a, b) => a.distance - b.distance);
}

/** Draw the piece of the ring that follows the start of a shard's range, with the first position of each of `nodes`. */
export function clockwiseStrip(shard, nodes) {
  const points = nextClockwise(shard, nodes);
  if (!points.length) return null;
  const length = points.at(-1).distance;
  const marks = points.map(({ node, distance }, order) => {
    const x = (MARGIN + ((WIDTH - 2 * MARGIN) * distance) / length).toFixed(1);
    return h(
      "g",
      { key: node, class: toneClass(nodeTone(node)) },
      h("circle", { cx: x, cy: LINE_Y, r: 5 }),
      h("text", { x, y: LABEL_ROWS_Y[order % 2] }, node),
    );
  });
  const description = `Clockwise from ${shardName(shard)}: ${points.map(({ node }) => node).join(", ")}`;
  return h(
    "figure",
    { class: "clockwise" },
    h(
      "svg",
      { viewBox: `0 0 ${WIDTH} 60`, role: "img", "aria-label": description },
      h("path", { d: `M${MARGIN} ${LINE_Y - 9}v18m0 -9H${WIDTH - 1}m-6 -4l6 4l-6 4` }),
      marks,
    ),
    h(
      "figcaption",
      { class: "muted" },
      `The ring from the start of ${shardName(shard)}, clockwise: ${(100 * length).toFixed(1)}% of the circle`,
    ),
  );
}
