// The names and colours of shards and nodes, which all views share.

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
