// Judgements about the cluster that several views share.

import { store } from "./store.js";

export const METADATA_SHARD = 0;

export function plural(count, noun) {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}

/** Count shards. The metadata shard is named apart, so that no count exceeds that of the ring. */
export function countShards(shards) {
  const count = shards.filter((shard) => shard.shard !== METADATA_SHARD).length;
  if (count === shards.length) return plural(count, "shard");
  return count ? `${plural(count, "shard")} and the metadata` : "The metadata";
}

export function shardName(shard) {
  return shard === METADATA_SHARD ? "Metadata" : `Shard ${shard}`;
}

/** Return the colour of a node. It follows the number in the name, so it stays when other nodes come and go. */
export function nodeTone(name) {
  const number = Number(name.match(/\d+$/)?.[0]);
  return number > 0
    ? number - 1
    : Math.max(
        0,
        store.cluster.nodes.findIndex((node) => node.name === name),
      );
}

/** Return whether most voters of a shard are running. An idle leader does not notice at once that they are gone. */
export function hasMajority(shard) {
  const voters = shard.replicas.filter((replica) => replica.stage !== "learner");
  return voters.filter((replica) => replica.role && replica.role !== "quarantined").length > voters.length / 2;
}

/** Return the leader of a shard that can serve requests, or "". */
export function workingLeader(shard) {
  return hasMajority(shard) ? shard.leader : "";
}

/** Return what the page's own clients report about each shard that leaves their requests unanswered. */
export function stalledShards() {
  return (store.clients.phase !== "stopped" && store.clients.figures?.stalled) || [];
}

/** Return a sentence for each backlog between shards, and for each destination whose messages were discarded. */
export function deliveryProblems() {
  return store.cluster.nodes.flatMap((node) => node.sample.delivery_problems);
}

/** Return the nodes that run but refuse the dashboard's polls. Their replicas' roles are unknown. */
export function refusingNodes() {
  return store.cluster.nodes.filter((node) => node.status === "refusing");
}

/** Summarise the cluster in a tone and a few words. */
export function clusterHealth() {
  if (!store.connected) return { tone: "muted", text: "Disconnected" };
  if (!store.cluster) return { tone: "muted", text: "Connecting" };
  const { problem, nodes, shards, faults } = store.cluster;
  if (problem) return { tone: "bad", text: "No cluster" };
  if (refusingNodes().length) return { tone: "warning", text: `Refused by ${plural(refusingNodes().length, "node")}` };
  const notUp = nodes.filter((node) => node.status !== "up");
  if (nodes.every((node) => node.status === "down")) return { tone: "bad", text: "Cluster is stopped" };
  if (notUp.length === nodes.length) return { tone: "bad", text: "No node responds" };

  const withoutMajority = shards.filter((shard) => !hasMajority(shard));
  const withoutLeader = shards.filter((shard) => !shard.leader);
  if (withoutMajority.length) return { tone: "bad", text: `${countShards(withoutMajority)} without a majority` };
  if (withoutLeader.length) return { tone: "warning", text: `${countShards(withoutLeader)} without a leader` };
  const failing = stalledShards().filter((shard) => shard.errors).length;
  if (failing) return { tone: "bad", text: `Requests fail in ${plural(failing, "shard")}` };
  const missing = nodes.filter((node) => node.status !== "up" || node.is_cut_off);
  if (missing.length > 1) return { tone: "warning", text: `Serving, without ${missing.length} nodes` };
  const [node] = missing;
  if (node) return { tone: "warning", text: `Serving, with ${node.name} ${node.is_cut_off ? "cut off" : node.status}` };
  if (faults.length) return { tone: "warning", text: `Serving, with ${plural(faults.length, "fault")}` };
  if (deliveryProblems().length) return { tone: "warning", text: "Serving, with undelivered messages" };
  return { tone: "good", text: "Healthy" };
}
