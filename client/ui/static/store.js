// What the page knows about the cluster, kept up to date by long polling, and the actions that the user has run.

import { get, post, sleep } from "./api.js";

const HISTORY_S = 15 * 60;
const EVENTS_MAX = 1000;
const ACTIVITY_MAX = 30;
const RETRY_MS = 1000;
const MOVE_SHOWN_S = 12;
const DOUBLE_CLICK_MS = 600;

export const store = {
  setup: null, // the reply to /api/setup
  cluster: null, // the latest Snapshot; see state.py
  dataVersion: 0, // changes when the data of services should be read again
  points: [], // oldest first
  events: [], // oldest first
  moves: new Map(), // the latest replica move of each shard: {from, to, time}
  activity: [], // newest first: {id, command, time, outcome, message}
  clients: { phase: "stopped", figures: null, notices: [], outcome: null }, // a ClientsUpdate; see clients.py
  clientPoints: [], // oldest first
  connected: true,
};

let onChange = () => {};
let sequence = 0;
let lastId = 0;
const restingGroups = new Set();

/** Draw the page again. Views call this after they have changed their own state. */
export function redraw() {
  onChange();
}

/** Return the server's time at the latest sample, in seconds. */
export function latestTime() {
  return store.points.at(-1)?.time_s ?? Date.now() / 1000;
}

/** Return what the page's own clients report about each shard that leaves their requests unanswered. */
export function stalledShards() {
  return (store.clients.phase !== "stopped" && store.clients.figures?.stalled) || [];
}

/** Poll the server without end, and call `listener` after every change of the store. */
export async function follow(listener) {
  onChange = listener;
  followClients();
  for (;;) {
    try {
      store.setup ??= await get("setup");
      accept(await get("state", { after: sequence }));
      store.connected = true;
    } catch {
      store.connected = false;
    }
    redraw();
    if (!store.connected) await sleep(RETRY_MS);
  }
}

/** The clients have a poll of their own, because a paused node delays the samples just when their figures matter. */
async function followClients() {
  for (;;) {
    try {
      store.clients = await get("clients", { after: store.clients.sequence ?? 0 });
    } catch {
      await sleep(RETRY_MS);
      continue;
    }
    store.clientPoints.push(...store.clients.points);
    store.clientPoints = store.clientPoints.filter((point) => point.time_s > latestTime() - HISTORY_S);
    redraw();
  }
}

function accept(update) {
  sequence = update.sequence;
  store.dataVersion = update.data_version;
  store.points.push(...update.points);
  store.points = store.points.filter((point) => point.time_s > latestTime() - HISTORY_S);
  store.events.push(...update.events.map((event) => ({ ...event, id: ++lastId })));
  store.events = store.events.sort((a, b) => a.time_s - b.time_s).slice(-EVENTS_MAX);
  recordMoves(store.cluster?.shards ?? [], update.cluster.shards);
  store.cluster = update.cluster;
}

/** Find moves by comparing two placements, because the move of a small shard can begin and end between two samples. */
function recordMoves(oldShards, newShards) {
  const nodesOf = (shard) => shard.replicas.map((replica) => replica.node);
  for (const shard of newShards) {
    const old = oldShards.find((candidate) => candidate.shard === shard.shard);
    if (!old) continue;
    const added = nodesOf(shard).find((node) => !nodesOf(old).includes(node));
    const removed = nodesOf(old).find((node) => !nodesOf(shard).includes(node));
    const leaving = shard.replicas.find((replica) => replica.stage === "leaving")?.node;
    const earlier = store.moves.get(shard.shard);
    const from = removed ?? leaving;
    if (added) store.moves.set(shard.shard, { from, to: added, time: latestTime() });
    else if (from && earlier) store.moves.set(shard.shard, { ...earlier, from, time: latestTime() });
    else if (earlier && shard.replicas.every((replica) => replica.stage === "voter")) {
      if (latestTime() - earlier.time > MOVE_SHOWN_S) store.moves.delete(shard.shard);
    }
  }
}

/** Return whether a group of buttons ignores presses, because one of them has just been pressed. */
export function isResting(group) {
  return restingGroups.has(group);
}

/**
 * Return whether a press counts, which the second of a double click does not. A group has the buttons that can take
 * each other's place, such as a node's Kill and Start.
 */
export function acceptPress(group) {
  if (isResting(group)) return false;
  restingGroups.add(group);
  setTimeout(() => {
    restingGroups.delete(group);
    redraw();
  }, DOUBLE_CLICK_MS);
  return true;
}

export function isRunning(command) {
  return store.activity.some((entry) => entry.command === command && entry.outcome === "running");
}

/** Run the action of a button, and record it with its command line. A second press while it runs is ignored. */
export async function runAction({ action, command }) {
  if (isRunning(command)) return;
  const entry = { id: ++lastId, command, time: Date.now() / 1000, outcome: "running", message: "Running…" };
  store.activity = [entry, ...store.activity].slice(0, ACTIVITY_MAX);
  redraw();
  try {
    Object.assign(entry, { message: (await post("actions", action)).result, outcome: "done" });
  } catch (error) {
    Object.assign(entry, { message: error.message, outcome: "failed" });
  }
  entry.endTime = Date.now() / 1000;
  redraw();
}
