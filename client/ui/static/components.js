// The building blocks of all views.

import { formatClock, toneClass } from "./charts.js";
import { nodeTone, shardName } from "./labels.js";
import { h } from "./render.js";
import { acceptPress, isResting, isRunning, runAction, store } from "./store.js";

// Each tone has a shape, so that no state depends on colour alone. The paths fit a box of 10 by 10.
const TONE_SHAPES = {
  good: "M5 1a4 4 0 1 0 0 8a4 4 0 1 0 0 -8z",
  warning: "M5 .5l5 8.5h-10z",
  bad: "M2 .5l3 3l3 -3l1.5 1.5l-3 3l3 3l-1.5 1.5l-3 -3l-3 3l-1.5 -1.5l3 -3l-3 -3z",
  muted: "M1 4h8v2h-8z",
};
const STATE_TONES = { up: "good", down: "bad", "cut off": "bad" }; // Any other state is a warning.
const COPIED_SHOWN_MS = 1200;

const charts = new WeakMap(); // the chart that each container element holds

export function badge(text, tone) {
  const shape = h(
    "svg",
    { class: "shape", viewBox: "0 0 10 10", "aria-hidden": "true" },
    h("path", { d: TONE_SHAPES[tone] }),
  );
  return h("span", { class: `badge ${toneClass(tone)}` }, shape, text);
}

/** Say what the page cannot show because a node refuses it, or return null. */
export function refusalBanner() {
  const nodes = store.cluster.nodes.filter((node) => node.sample.refusal);
  if (!nodes.length) return null;
  const refusing = nodes.filter((node) => node.status === "refusing");
  const [named, hidden] = refusing.length ? [refusing, "state"] : [nodes, "traffic and events"];
  const names = named.map((node) => node.name).join(", ");
  const text = `The dashboard cannot read the ${hidden} of ${names}: ${named[0].sample.refusal}.`;
  return h("p", { class: "banner tone-warning", role: "status" }, text);
}

/** Return the state of a node in a word or two, such as "up" or "cut off". */
export function nodeState(node) {
  return store.cluster.health.unusual_states[node.name] ?? node.status;
}

export function statusBadge(node) {
  return badge(nodeState(node), STATE_TONES[nodeState(node)] ?? "warning");
}

export function nodeName(name) {
  return h("span", { class: `node-name ${toneClass(nodeTone(name))}` }, name);
}

/** A link to the page of a shard. */
export function shardLink(shard, text = shardName(shard)) {
  return h("a", { href: `#shards/${shard}` }, text);
}

/** A titled box. `aside` is shown opposite the title. */
export function card({ title, aside, className = "" }, ...children) {
  const header = h("header", { class: "card-header" }, h("h2", {}, title), aside);
  return h("section", { class: `card ${className}`, "aria-label": title }, header, ...children);
}

/** A button that runs an action of the server. It stays focusable while the action runs. See `acceptPress`. */
export function actionButton(button, { className = "", subject = "", group = subject, isDisabled = false } = {}) {
  group ||= button.label;
  const attributes = {
    type: "button",
    class: `button ${className}`,
    title: button.command || null,
    "aria-label": subject ? `${button.label} ${subject}` : null,
    "aria-disabled": isDisabled || isResting(group) || isRunning(button.command) ? "true" : null,
    onclick: isDisabled ? null : () => acceptPress(group) && runAction(button),
  };
  return h("button", attributes, button.label);
}

/** A command line with a button that copies it. An action without a command leaves an empty place. */
export function commandLine(command) {
  if (!command) return h("span", { class: "no-command" });
  async function copy({ currentTarget: button }) {
    await navigator.clipboard.writeText(command).then(
      () => button.classList.add("copied"),
      () => getSelection().selectAllChildren(button.previousSibling), // The browser does not allow copying.
    );
    setTimeout(() => button.classList.remove("copied"), COPIED_SHOWN_MS);
  }
  const button = h("button", { type: "button", class: "copy", "aria-label": `Copy ${command}`, onclick: copy });
  return h("span", { class: "command" }, h("code", {}, command), button);
}

/** What a view shows instead of data: why there is none, and how to get some. */
export function emptyState(text, ...extras) {
  return h("div", { class: "empty" }, h("p", {}, text), ...extras);
}

/** A row of buttons of which one is pressed. `choices` is a list of [value, label]. */
export function segmented(label, choices, selected, onSelect) {
  const buttons = choices.map(([value, text]) =>
    h("button", { type: "button", "aria-pressed": String(value === selected), onclick: () => onSelect(value) }, text),
  );
  return h("div", { class: "segmented", role: "group", "aria-label": label }, buttons);
}

/** A chart of charts.js. It is created once, and gets `data` at every render. */
export function chart(ChartClass, options, data) {
  return h("div", {
    key: options.label,
    created: (element) => charts.set(element, new ChartClass(element, { formatTime: formatClock, ...options })),
    updated: (element) => charts.get(element).update(data),
  });
}

/** A table. A column is a heading, or `{number: heading}` if its cells are aligned to the right. */
export function table(columns, rows) {
  const headings = columns.map((column) =>
    h("th", { scope: "col", class: column.number === undefined ? null : "number" }, column.number ?? column),
  );
  return h("table", {}, h("thead", {}, h("tr", {}, headings)), h("tbody", {}, rows));
}

/** The link to the page that explains an event, if there is one. */
function reasonLink(event) {
  if (event.name === "leader elected") return [" · ", shardLink(event.fields.shard, "Why?")];
  return event.name === "move started" && [" · ", h("a", { href: "#moves" }, "Why?")];
}

/** A list of events, newest first. */
export function eventList(events) {
  const items = events
    .toReversed()
    .map((event) =>
      h(
        "li",
        { key: event.id },
        h("time", { class: "muted" }, formatClock(event.time_s)),
        h("span", { class: `category category-${event.category}` }, event.category),
        h("span", {}, event.text, reasonLink(event)),
      ),
    );
  return h("ol", { class: "events" }, items);
}
