// The Explain view: sends one write or read, and draws its way through the replicas as a sequence diagram.

import { post } from "../api.js";
import { toneClass } from "../charts.js";
import { badge, card, commandLine, emptyState, nodeName, segmented, shardLink } from "../components.js";
import { nodeTone } from "../labels.js";
import { h } from "../render.js";
import { redraw, store } from "../store.js";

const TEXT_LENGTH_MAX = 500;
const WHY_A_MAJORITY =
  "That is enough because any two majorities overlap: a new leader needs the vote of one of these replicas.";
const REQUESTS = [
  ["put", "Write"],
  ["get", "Read"],
];
const LEVELS = [
  ["linearizable", "linearizable"],
  ["lease", "lease"],
  ["stale", "stale"],
];

const form = { request: "put", key: "greeting", value: "hello", consistency: "linearizable", node: "" };
// `reply` is that of /api/explain. `stopped` has the nodes that were not up when it arrived.
const last = { isRunning: false, key: "", reply: null, error: "", stopped: [] };

async function submit(event) {
  event.preventDefault();
  if (last.isRunning) return;
  const { request, key, value, consistency, node } = form;
  Object.assign(last, { isRunning: true, error: "" });
  redraw();
  const body = request === "put" ? { request, key, value } : { request, key, consistency, node };
  const result = await post("explain", body).then(
    (reply) => ({ reply }),
    (error) => ({ reply: null, error: error.message }),
  );
  const stopped = store.cluster.nodes.filter((candidate) => candidate.status !== "up");
  Object.assign(last, result, { isRunning: false, key, stopped });
  redraw();
}

function field(name, label, choices) {
  const id = `explain-${name}`;
  const attributes = { id, value: form[name], oninput: (event) => (form[name] = event.target.value) };
  const control = choices
    ? h(
        "select",
        attributes,
        choices.map(([value, text]) => h("option", { key: value, value }, text)),
      )
    : h("input", { ...attributes, maxlength: TEXT_LENGTH_MAX, spellcheck: "false", required: name === "key" });
  return h("div", { key: name, class: "field" }, h("label", { for: id }, label), control);
}

function requestForm() {
  function choose(request) {
    form.request = request;
    redraw();
  }
  const nodes = [["", "the usual one"], ...store.cluster.nodes.map(({ name }) => [name, name])];
  const fields =
    form.request === "put"
      ? [field("value", "Value")]
      : [field("consistency", "Consistency", LEVELS), field("node", "Replica", nodes)];
  const button = { type: "submit", class: "button primary", "aria-disabled": last.isRunning ? "true" : null };
  return card(
    { title: "Follow one request", aside: segmented("Request", REQUESTS, form.request, choose) },
    h(
      "form",
      { class: "explain-form", onsubmit: submit },
      field("key", "Key"),
      fields,
      h("button", button, last.isRunning ? "Running…" : "Send and explain"),
    ),
  );
}

/** Return the badge and the sentence that say what a replica has contributed. */
function contribution(explanation, node) {
  const { majority, late, absent } = explanation;
  if (absent[node]) return [badge("no answer", "bad"), `${absent[node]}.`];
  if (late[node]) return [badge("not waited for", "muted"), `${late[node]}.`];
  const isWrite = explanation.steps.some((step) => step.kind === "commit");
  const share = isWrite ? "It had the entry on disk before the reply." : "It confirmed who leads before the reply.";
  if (majority.includes(node)) return [badge("in the majority", "good"), share];
  if (node === explanation.node) return [badge("asked", "muted"), "It received the request."];
  const hasAnswered = explanation.steps.some((step) => step.kind === "ack" && step.peer === node);
  if (hasAnswered) return [badge("not needed", "muted"), "It answered after a majority had."];
  return [badge("not asked", "muted"), "It took no part."];
}

function replicaList(explanation) {
  const items = explanation.replicas.map((node) => {
    const [status, sentence] = contribution(explanation, node);
    const role = h("span", { class: "muted" }, node === explanation.leader ? "leader" : "follower");
    const title = h("div", { class: "node-title" }, h("h3", {}, nodeName(node)), role, status);
    return h("li", { key: node, "aria-label": `Replica ${node}` }, title, h("p", { class: "muted" }, sentence));
  });
  return h("ul", { class: "replica-list" }, items);
}

/** One row of the diagram: a line for each replica, with a dot where the step happens and an arrow for a message. */
function lanes({ replicas, absent }, step) {
  const x = (node) => `${((replicas.indexOf(node) + 0.5) / replicas.length) * 100}%`;
  const lines = replicas.map((node) =>
    h("line", { class: `lane ${absent[node] ? "absent" : ""}`, x1: x(node), x2: x(node), y1: 0, y2: "100%" }),
  );
  const [from, to] = step.kind === "ack" ? [step.peer, step.node] : [step.node, step.peer];
  const isRightward = replicas.indexOf(to) > replicas.indexOf(from);
  const isUnanswered = step.kind === "send" && absent[to];
  const head = isRightward ? "M-2 0l-9 -4.5v9z" : "M2 0l9 -4.5v9z";
  const arrow = step.peer && [
    h("line", { class: `message ${isUnanswered ? "absent" : ""}`, x1: x(from), x2: x(to), y1: "50%", y2: "50%" }),
    h("svg", { x: x(to), y: "50%" }, h("path", { d: head })),
  ];
  const dot = h("circle", { cx: x(from), cy: "50%", r: step.kind === "commit" ? 7 : 4 });
  const svg = h("svg", { class: toneClass(nodeTone(from)), "aria-hidden": "true" }, lines, arrow, dot);
  return h("div", { class: "lanes" }, svg);
}

/** A bar for the time that a step took, on the scale of the whole request, with a line at the reply. */
function durationBar(step, endMs, replyMs) {
  const percent = (milliseconds) => `${(Math.max(0, milliseconds) / endMs) * 100}%`;
  const tookMs = step.duration_ms ?? 0;
  const css = { left: percent(step.at_ms - tookMs), width: percent(tookMs) };
  const tone = toneClass(nodeTone(step.kind === "ack" ? step.peer : step.node));
  return h(
    "div",
    { class: "duration", "aria-hidden": "true" },
    h("span", { class: "reply-line", css: { left: percent(replyMs) } }),
    h("span", { class: `bar ${tone}`, css }),
  );
}

function stepRow(explanation, step, endMs, replyMs) {
  const took = step.duration_ms !== null && h("span", { class: "took" }, ` took ${step.duration_ms.toFixed(2)} ms`);
  return h(
    "li",
    { class: `step-${step.kind}` },
    h("span", { class: "at" }, step.is_estimate ? "" : step.at_ms.toFixed(2)),
    lanes(explanation, step),
    h("p", {}, h("b", {}, step.node), ` ${step.text}`, took),
    durationBar(step, endMs, replyMs),
  );
}

function diagram(explanation) {
  const { steps, replicas } = explanation;
  const endMs = Math.max(...steps.map((step) => step.at_ms)) || 1;
  const replyMs = steps.find((step) => step.kind === "reply").at_ms;
  const names = replicas.map((node) => h("span", { class: toneClass(nodeTone(node)) }, node));
  const heading = h(
    "li",
    { class: "heading", "aria-hidden": "true" },
    h("span", { class: "at" }, "ms"),
    h("div", { class: "lane-names" }, names),
    h("p", {}, "Step"),
    h("div", { class: "duration" }, `0 to ${endMs.toFixed(1)} ms; the line is the reply`),
  );
  return h(
    "ol",
    { class: "steps", "aria-label": "Steps", css: { "--lanes": replicas.length } },
    heading,
    steps.map((step) => stepRow(explanation, step, endMs, replyMs)),
  );
}

function result({ command, explanation, value }) {
  const { hash, shard, replicas, node, error, summary } = explanation;
  const bystanders = last.stopped.filter(({ name }) => !replicas.includes(name));
  const clocks = `Times count from the request's arrival at ${node}. Other nodes' steps have only durations.`;
  return [
    card(
      { title: "What happened", className: "explanation" },
      h("p", { class: `banner tone-${error ? "bad" : "good"}`, role: "status" }, summary),
      value !== null && h("p", {}, "The value is ", h("code", {}, value), "."),
      h(
        "p",
        {},
        ["The key ", h("code", {}, last.key), " has the hash ", h("code", {}, hash), ", which belongs to "],
        [
          shardLink(shard),
          `. A majority is ${Math.floor(replicas.length / 2) + 1} of its ${replicas.length} replicas.`,
        ],
        bystanders.map(({ name, status }) => ` ${name} is ${status}, but has no replica of this shard.`),
      ),
      explanation.majority.length > 0 && h("p", { class: "muted" }, WHY_A_MAJORITY),
      replicaList(explanation),
    ),
    card(
      { title: "Step by step", className: "explanation" },
      diagram(explanation),
      h("p", { class: "muted" }, clocks),
      command && commandLine(command),
    ),
  ];
}

export function explainView() {
  const faults = h("a", { href: "#faults" }, "Faults");
  const invitation = ["This sends a real request. Then kill or slow a follower under ", faults, ", and send it again."];
  return [
    requestForm(),
    last.error && h("p", { class: "banner tone-bad", role: "alert" }, `The request has no explanation: ${last.error}.`),
    last.reply ? result(last.reply) : !last.error && h("section", { class: "card" }, emptyState(invitation)),
  ];
}
