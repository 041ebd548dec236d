// The Shards view: one shard's elections with their causes and votes, and the logs of its replicas side by side.

import { toneClass } from "../charts.js";
import { badge, card, commandLine, emptyState, nodeName } from "../components.js";
import { createFeed, feedError } from "../feed.js";
import { METADATA_SHARD, shardName } from "../labels.js";
import { h } from "../render.js";
import { store } from "../store.js";

const OUTCOME_TONES = { won: "good", lost: "muted", "no majority": "warning" };
const STEP_MARKS = { granted: "✓", refused: "✕", silent: "–", won: "★" };
// For each state of a cell: the words in it, and their meaning for the legend.
const CELL_STATES = {
  committed: ["", ""],
  stored: ["not committed", "The replica has it on disk, but does not know that a majority has."],
  unsynced: ["not on disk", "The replica's fsync has not finished."],
  conflicting: ["conflict", "The leader has another entry here, which will replace this one."],
  missing: ["missing", "The replica has not received it."],
  compacted: ["compacted", "The replica has applied it, and keeps only the resulting state."],
  acknowledged: ["acknowledged", "The replica does not answer now, but had acknowledged it to the leader."],
  unknown: ["unknown", "The replica does not answer, and has not acknowledged it to the present leader."],
};

const readShard = createFeed("shard");

function formatAge(seconds) {
  if (seconds === null) return "";
  return seconds < 120 ? `${Math.round(seconds)} s ago` : `${Math.round(seconds / 60)} min ago`;
}

function electionItem(election, isOpen) {
  const steps = election.steps.map((step) =>
    h(
      "li",
      { class: `election-${step.kind}` },
      h("span", { class: "mark", "aria-hidden": "true" }, STEP_MARKS[step.kind] ?? "•"),
      h("span", {}, h("b", {}, step.node), ` ${step.text}`),
    ),
  );
  const title = h(
    "span",
    { class: "election-title" },
    h("b", {}, `Term ${election.term}`),
    nodeName(election.candidate),
    badge(election.outcome, OUTCOME_TONES[election.outcome]),
    h("span", { class: "muted" }, formatAge(election.age_s)),
  );
  const summary = h("summary", {}, title, h("p", {}, election.summary));
  return h(
    "li",
    { key: `${election.term} ${election.candidate}` },
    h("details", { open: isOpen }, summary, h("ol", { class: "election-steps" }, steps)),
  );
}

function electionsCard({ elections }) {
  const lastWin = elections.find((election) => election.outcome === "won");
  const items = elections.map((election) => electionItem(election, election === lastWin));
  return card(
    {
      title: "Elections",
      aside: h("span", { class: "muted" }, "Newest first. Steps are ordered by cause, not by clocks."),
    },
    items.length ? h("ol", { class: "elections" }, items) : emptyState("No running replica remembers an election."),
  );
}

function replicaHeading(replica) {
  const role = replica.stage === "voter" ? replica.role : `${replica.role}, ${replica.stage}`;
  const facts = replica.absence
    ? [badge(replica.absence.replace(/^is /, ""), "bad")]
    : [`${role}, term ${replica.term}`, `committed to ${replica.commit_index}`];
  const lines = facts.map((fact) => h("div", { class: "fact" }, fact));
  return h("th", { key: replica.node, scope: "col" }, nodeName(replica.node), lines);
}

function logCell(cell) {
  const [words] = CELL_STATES[cell.state];
  const content = [
    cell.term > 0 && h("span", { class: "term", title: `Written in term ${cell.term}` }, `T${cell.term}`),
    cell.text && h("span", {}, cell.text),
    words && h("em", {}, words),
  ];
  return h("td", {}, h("div", { class: `entry ${cell.state} ${toneClass(cell.term)}` }, content));
}

function logRows(log, columnCount) {
  return log.flatMap((row, position) => {
    const skipped = position ? row.index - log[position - 1].index - 1 : 0;
    const gap = h("td", { colspan: columnCount, class: "muted gap" }, `${skipped} more`);
    return [
      skipped > 0 && h("tr", { key: `before ${row.index}` }, h("td", {}), gap),
      h("tr", { key: row.index }, h("th", { scope: "row" }, row.index), row.cells.map(logCell)),
    ];
  });
}

function logsCard({ replicas, log }) {
  const states = new Set(log.flatMap((row) => row.cells.map((cell) => cell.state)));
  const legend = Object.entries(CELL_STATES)
    .filter(([state, [words]]) => words && states.has(state))
    .map(([state, [words, meaning]]) => h("li", { key: state }, h("em", {}, words), `: ${meaning}`));
  const table = h(
    "table",
    { class: "logs", css: { "--replicas": replicas.length } },
    h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "Entry"), replicas.map(replicaHeading))),
    h("tbody", {}, logRows(log, replicas.length)),
  );
  const key = "T2 marks an entry from term 2. An entry is committed once a majority has it on disk.";
  return card(
    { title: "Logs" },
    h("div", { class: "wide", tabindex: 0 }, table),
    h("ul", { class: "legend muted" }, h("li", {}, key), legend),
  );
}

function describeShard({ shard, hashes, leader }) {
  const contents =
    shard === METADATA_SHARD
      ? "Shard 0 stores the members and the shard map."
      : ["It stores the keys whose hashes are ", h("code", {}, hashes[0]), " to ", h("code", {}, hashes[1]), "."];
  return h("p", {}, contents, leader ? ` ${leader} leads it.` : " It has no leader.");
}

export function shardView({ section }) {
  const shard = /^\d+$/.test(section) ? Number(section) : 1;
  const feed = readShard({ shard });
  const explanation = feed.data?.explanation;
  const links = store.cluster.shards.map(({ shard: number, term }) => {
    const attributes = { href: `#shards/${number}`, "aria-current": number === shard ? "page" : null };
    const label = number === METADATA_SHARD ? shardName(number) : number;
    return h("a", { ...attributes, "aria-label": shardName(number) }, label, h("small", {}, `term ${term}`));
  });
  return [
    card(
      { title: shardName(shard), className: "explanation" },
      h("nav", { class: "shard-links", "aria-label": "Shards" }, links),
      h("p", { class: "muted" }, "Each election starts a new term, so a shard in term 1 has had only one leader."),
      explanation && [describeShard(explanation), commandLine(feed.data.command)],
    ),
    feedError(feed),
    explanation &&
      h(
        "div",
        { class: `shard-cards ${feed.error ? "stale" : ""}` },
        electionsCard(explanation),
        logsCard(explanation),
      ),
  ];
}
