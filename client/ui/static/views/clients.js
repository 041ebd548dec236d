// The card of the Cluster view in which the clients of `tenfold chaos watch` report what they experience.

import { REPORT_URL } from "../api.js";
import { formatClock, formatDuration, toneClass } from "../charts.js";
import { actionButton, badge, card, table } from "../components.js";
import { plural, shardName } from "../labels.js";
import { h } from "../render.js";
import { store } from "../store.js";

const NOTICES_SHOWN = 3;
const REASONS_SHOWN = 3;
const SHARDS_NAMED_MAX = 6;
const VERDICT_TONES = { ok: "good", violation: "bad", unknown: "warning" };
const PHASE_TEXTS = { starting: "starting", stopping: "reading back and cleaning up" };
const COLUMNS = [
  "Service",
  ...["ok/s", "Failed", "Unknown", "Waiting", "Slowest", "Acknowledged", "Lost"].map((number) => ({ number })),
];
const INVITATION =
  "Start clients of keys, locks, queues, streams, blobs and the cache. Then kill a node, and see how long their " +
  "requests wait and whether a write is lost. They use names of their own, and remove their data when they stop.";

/** The button that starts or stops the clients. It stays while they do that, so that it keeps the focus. */
export function clientsButton() {
  const { phase } = store.clients;
  const { start_clients: start, stop_clients: stop } = store.setup;
  if (phase === "stopped") return actionButton(start, { group: "clients", className: "primary" });
  return actionButton(stop, { group: "clients", isDisabled: phase !== "running" });
}

function nameShards(shards) {
  if (shards.length > SHARDS_NAMED_MAX) return plural(shards.length, "shard");
  return shards.length === 1 ? shardName(shards[0]) : `Shards ${shards.join(", ")}`;
}

/** A cell with a count. In a narrow window the table has no header, so the cell shows its `label`. */
function countCell(label, count, tone = null) {
  const className = `number ${count && tone ? `alarm ${toneClass(tone)}` : ""}`;
  return h("td", { class: className, "data-label": label }, count.toLocaleString("en"));
}

function serviceRow(row, isLive) {
  return h(
    "tr",
    { key: row.service },
    h("th", { scope: "row" }, row.service),
    countCell("ok/s", isLive ? Math.round(row.ok_per_s) : 0),
    countCell("failed", row.failed, "warning"),
    countCell("unknown", row.unknown, "warning"),
    countCell("waiting", row.waiting, "warning"),
    h("td", { class: "number", "data-label": "slowest" }, formatDuration(Number(row.slowest_s.toFixed(3)))),
    countCell("acknowledged", row.acknowledged),
    countCell("lost", row.lost, "bad"),
  );
}

/** Say which shards' requests wait or fail. Shards with the same reason share a line. */
function stalledShards({ stalled, services, last_outage: lastOutage }) {
  const reasons = [...new Set(stalled.map((shard) => shard.reason))];
  const lines = reasons.slice(0, REASONS_SHOWN).map((reason) => {
    const shards = stalled.filter((shard) => shard.reason === reason);
    const longestS = Math.max(...shards.map((shard) => shard.stalled_s));
    const fails = shards.some((shard) => shard.errors);
    return h(
      "p",
      {},
      badge(`${fails ? "failing" : "waiting"} for ${longestS.toFixed(1)} s`, fails ? "bad" : "warning"),
      ` ${nameShards(shards.map((shard) => shard.shard))}: ${reason}.`,
    );
  });
  const others = stalled.filter((shard) => reasons.indexOf(shard.reason) >= REASONS_SHOWN).map((shard) => shard.shard);
  const unreadable = services.reduce((sum, row) => sum + row.unreadable, 0);
  return h(
    "div",
    { class: "stalls", "aria-label": "Stalled shards" },
    lines,
    others.length > 0 && h("p", {}, `${nameShards(others)}: stalled too.`),
    unreadable > 0 && h("p", {}, `${plural(unreadable, "write")} unreadable for now, and not known to be lost.`),
    !stalled.length && h("p", {}, badge("no request is waiting", "good")),
    !stalled.length && lastOutage && h("p", {}, h("span", { class: "muted" }, "Last outage: "), lastOutage),
  );
}

/** Draw the holder's lease as a bar, which renewals refill and which runs out once the holder is dead. */
function lockPanel(lock) {
  const share = `${Math.round((100 * Math.min(lock.lease_left_s, lock.ttl_s)) / lock.ttl_s)}%`;
  const canKill = store.clients.phase === "running" && !lock.is_dead;
  const killButton = actionButton(store.setup.kill_holder, { isDisabled: !canKill });
  return h(
    "div",
    { class: `lock ${toneClass(lock.is_dead ? "bad" : "good")}`, role: "group", "aria-label": "Lock" },
    h("p", {}, lock.text),
    h("div", { class: "lease" }, h("span", { class: "meter" }, h("span", { css: { width: share } })), killButton),
    lock.last_expiry && !lock.is_dead && h("p", {}, h("span", { class: "muted" }, "Last expiry: "), lock.last_expiry),
  );
}

function noticeList(notices) {
  const items = notices
    .slice(-NOTICES_SHOWN)
    .toReversed()
    .map((notice) =>
      h(
        "li",
        { class: toneClass(notice.tone) },
        h("time", { class: "muted" }, formatClock(notice.time_s)),
        h("span", {}, notice.text),
      ),
    );
  return h("ol", { class: "notices", "aria-label": "What happened" }, items);
}

function outcomeBanner({ verdict, reason, report }) {
  const tone = VERDICT_TONES[verdict] ?? "bad";
  return h(
    "div",
    { class: `banner outcome ${toneClass(tone)}`, role: "status", "aria-label": "Verdict" },
    h(
      "p",
      {},
      badge(verdict ? `verdict: ${verdict}` : "no verdict", tone),
      " ",
      verdict === "ok" && "No acknowledged write was lost, and the lock had one holder at a time. ",
      reason,
    ),
    report && h("p", { class: "muted" }, "Report: ", h("a", { href: REPORT_URL, target: "_blank" }, report)),
  );
}

function figuresPanel(figures, isLive) {
  const forgotten = figures.forgotten ? `${plural(figures.forgotten, "key")} forgotten, as it may` : "no key forgotten";
  const { lock, stalled, last_outage: lastOutage } = figures;
  const shownAbove = isLive ? [!lock.is_dead && lock.last_expiry, !stalled.length && lastOutage] : [];
  return h(
    "div",
    { class: "client-figures" },
    h(
      "div",
      {},
      table(
        COLUMNS,
        figures.services.map((row) => serviceRow(row, isLive)),
      ),
      h("p", { class: "muted" }, `Cache in memory: ${forgotten}.`),
    ),
    h(
      "div",
      { class: "client-story" },
      isLive && stalledShards(figures),
      isLive && lockPanel(lock),
      noticeList(store.clients.notices.filter((notice) => !shownAbove.includes(notice.text))),
    ),
  );
}

export function clientsCard() {
  const { phase, figures, outcome } = store.clients;
  const progress = phase in PHASE_TEXTS && badge(PHASE_TEXTS[phase], "muted");
  return card(
    { title: "Clients", aside: h("div", { class: "buttons" }, progress, clientsButton()), className: "clients" },
    outcome && outcomeBanner(outcome),
    figures ? figuresPanel(figures, phase !== "stopped") : h("p", { class: "muted" }, INVITATION),
  );
}
