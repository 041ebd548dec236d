// Turns the history in the store into the series, bands, marks and lanes of charts.

import { nodeTone, shardName } from "./labels.js";
import { latestTime, store } from "./store.js";

export const NO_LEADER = { label: "no leader", tone: "bad", dashed: true };
const CLIENTS_GAP_S = 3; // A longer time without figures is not drawn.
const ELECTIONS = ["leader elected", "postgres failed over", "postgres primary back"];

/** Every protocol has its own colour, whichever others are in use. */
export function protocolTone(protocol) {
  return store.setup.protocols.includes(protocol) ? store.setup.protocols.indexOf(protocol) : "muted";
}

function pointsSince(start) {
  return store.points.filter((point) => point.time_s >= start);
}

/** Return a span for each run of points in which `labelsOf` returns the same label. The current ones have no end. */
function spansOf(points, labelsOf) {
  const spans = [];
  const open = new Map();
  for (const point of points) {
    const labels = labelsOf(point);
    for (const [label, span] of open) {
      if (labels.includes(label)) continue;
      span.end = point.time_s;
      open.delete(label);
    }
    for (const label of labels) {
      if (open.has(label)) continue;
      open.set(label, { start: point.time_s, end: null, label });
      spans.push(open.get(label));
    }
  }
  return spans;
}

/** Return what all charts of the last `windowS` seconds share: the time range, the faults and the elections. */
export function timeAxis(windowS) {
  const end = latestTime();
  const start = end - windowS;
  const elections = store.events.filter((event) => ELECTIONS.includes(event.name) && event.time_s >= start);
  return {
    start,
    end,
    bands: spansOf(pointsSince(start), (point) => point.faults),
    marks: elections.map((event) => ({ time: event.time_s, label: event.text })),
  };
}

/** Return a series of one field of `Traffic` for each protocol in use. Without requests, it has `idleValue`. */
export function protocolSeries(start, field, idleValue) {
  const points = pointsSince(start);
  const protocols = new Set(points.flatMap((point) => point.protocols.map((traffic) => traffic.protocol)));
  return [...protocols].sort().map((protocol) => ({
    label: protocol,
    tone: protocolTone(protocol),
    dash: Math.max(0, store.setup.protocols.indexOf(protocol)),
    points: points.map((point) => {
      const traffic = point.protocols.find((candidate) => candidate.protocol === protocol);
      return [point.time_s, traffic ? traffic[field] : idleValue];
    }),
  }));
}

/** Return the series of the connections to Postgres that failovers have broken, per second. */
export function brokenConnectionsSeries(start) {
  const points = pointsSince(start);
  const ratePerS = (point, previous) => (previous ? point.broken_connections / (point.time_s - previous.time_s) : 0);
  return {
    label: "broken Postgres connections",
    tone: "bad",
    points: points.map((point, index) => [point.time_s, ratePerS(point, points[index - 1])]),
  };
}

/** Return the series of what the page's own clients have experienced, or none if they did not run in this period. */
export function clientSeries(start) {
  const points = store.clientPoints.filter((point) => point.time_s >= start);
  const followsGap = (point, previous) => !previous || point.time_s - previous.time_s > CLIENTS_GAP_S;
  const errorsPerS = (point, previous) =>
    followsGap(point, previous) ? 0 : Math.max(0, point.errors - previous.errors) / (point.time_s - previous.time_s);
  const valuesOf = (valueOf) =>
    points.map((point, index) => {
      const previous = points[index - 1];
      return [point.time_s, previous && followsGap(point, previous) ? null : valueOf(point, previous)];
    });
  if (!points.length) return [];
  return [
    { label: "answered per second", tone: "good", points: valuesOf((point) => point.ok_per_s) },
    { label: "waiting", tone: "warning", dash: 1, points: valuesOf((point) => point.waiting) },
    { label: "errors per second", tone: "bad", dash: 2, points: valuesOf(errorsPerS) },
  ];
}

/** Return a lane for each shard, with a span for each leader and for each time without one. */
export function leaderLanes(start) {
  const points = pointsSince(start);
  return store.cluster.shards.map(({ shard }, index) => ({
    label: shardName(shard),
    spans: spansOf(points, (point) => point.leaders.slice(index, index + 1)).map((span) =>
      span.label
        ? { ...span, tone: nodeTone(span.label) }
        : { ...span, ...NO_LEADER, label: "", detail: NO_LEADER.label },
    ),
  }));
}
