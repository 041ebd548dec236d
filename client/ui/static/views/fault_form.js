// The form that injects a fault. The server supplies the command line for its fields; see InjectFault in actions.py.

import { post } from "../api.js";
import { card, commandLine } from "../components.js";
import { h } from "../render.js";
import { redraw, runAction, store } from "../store.js";

// `fields` are the settings that a kind has besides its target and its duration, with their initial values.
const NODE_FAULTS = {
  partition: {
    title: "Network partition",
    effect: "Cuts the node off from other nodes. Clients still reach it.",
    fields: { peer: "", direction: "both" },
  },
  latency: {
    title: "Slow network",
    effect: "Delays every message between the node and other nodes.",
    fields: { peer: "", amount: "80ms" },
  },
  "slow-disk": {
    title: "Slow disk",
    effect: "Makes every fsync of the node take longer.",
    fields: { amount: "50ms" },
  },
  "disk-full": {
    title: "Full disk",
    effect: "Makes the node's writes fail as on a full disk.",
    fields: {},
  },
  clock: {
    title: "Clock skew",
    effect: "Sets the node's clock ahead, or back if the skew is negative.",
    fields: { amount: "5m" },
  },
};
const PROTOCOL_FAULTS = {
  slow: {
    title: "Slow requests",
    effect: "Delays requests.",
    fields: { op: "", rate: "", amount: "200ms" },
  },
  error: {
    title: "Server errors",
    effect: "Answers with the protocol's own retriable error.",
    fields: { op: "", rate: "0.2" },
  },
  throttle: {
    title: "Throttling",
    effect: "Answers with the protocol's own throttling error.",
    fields: { op: "", rate: "0.2" },
  },
  "lose-reply": {
    title: "Lost replies",
    effect: "Executes requests, then drops the connection instead of replying.",
    fields: { op: "", rate: "0.2" },
  },
  duplicate: {
    title: "Duplicates",
    effect: "Delivers messages again, as at-least-once delivery allows.",
    fields: { rate: "0.2" },
  },
  "stale-reads": {
    title: "Stale reads",
    effect: "Makes eventually consistent reads lag behind writes.",
    fields: { amount: "2s" },
  },
};
const FAULTS = { ...NODE_FAULTS, ...PROTOCOL_FAULTS };
const DIRECTIONS = [
  ["both", "both ways"],
  ["in", "only incoming"],
  ["out", "only outgoing"],
];

const form = { kind: "partition", node: "", protocol: "", duration: "30s", fields: { ...FAULTS.partition.fields } };
const preview = { request: "", command: "" };

function currentAction() {
  const target = form.kind in NODE_FAULTS ? form.node : form.protocol;
  return { action: "inject-fault", kind: form.kind, target, duration: form.duration, ...form.fields };
}

/** Fetch the command line if the form has changed since the last time. */
async function refreshPreview() {
  const request = JSON.stringify(currentAction());
  if (request === preview.request) return;
  preview.request = request;
  const reply = await post("preview", currentAction()).catch(() => null);
  if (!reply || request !== preview.request) return;
  preview.command = reply.command;
  redraw();
}

async function submit(event) {
  event.preventDefault();
  const action = currentAction();
  const { command } = await post("preview", action).catch(() => preview);
  await runAction({ action, command });
}

/** Return the protocols that have the chosen kind of fault. */
function protocols() {
  return Object.keys(store.setup.fault_targets[form.kind]);
}

function operations() {
  return store.setup.fault_targets[form.kind][form.protocol];
}

/** Return choices whose labels are their values. */
function named(values) {
  return values.map((value) => [value, value]);
}

function options(choices) {
  return choices.map(([value, label]) => h("option", { key: value, value }, label));
}

/** A labelled control that shows and changes `object[name]`. */
function field(label, tag, object, name, attributes, ...children) {
  function oninput(event) {
    object[name] = event.target.value;
    if (name === "kind") form.fields = { ...FAULTS[form.kind].fields };
    redraw();
  }
  const control = h(tag, { id: `fault-${name}`, value: object[name], oninput, ...attributes }, ...children);
  return h("div", { key: name, class: "field" }, h("label", { for: `fault-${name}` }, label), control);
}

function kindField() {
  const group = (label, faults) =>
    h("optgroup", { label }, options(Object.entries(faults).map(([kind, { title }]) => [kind, title])));
  return field(
    "Fault",
    "select",
    form,
    "kind",
    {},
    group("At a node", NODE_FAULTS),
    group("At a protocol", PROTOCOL_FAULTS),
  );
}

function settingFields(nodes) {
  const { fields } = form;
  const peers = [["", "all other nodes"], ...named(nodes.filter((node) => node !== form.node))];
  const text = (label, name, placeholder) => field(label, "input", fields, name, { placeholder, spellcheck: "false" });
  return [
    "peer" in fields && field("Other side", "select", fields, "peer", {}, options(peers)),
    "direction" in fields && field("Direction", "select", fields, "direction", {}, options(DIRECTIONS)),
    "amount" in fields && text(form.kind === "clock" ? "Skew" : "Delay", "amount", "such as 80ms"),
    "op" in fields && field("Operation", "select", fields, "op", {}, options([["", "any"], ...named(operations())])),
    "rate" in fields && text("Share of requests", "rate", "all"),
  ];
}

/** Replace choices that are no longer possible, such as a node that was removed. */
function correctChoices(nodes) {
  if (!nodes.includes(form.node)) [form.node = ""] = nodes;
  if (form.fields.peer && (form.fields.peer === form.node || !nodes.includes(form.fields.peer))) form.fields.peer = "";
  if (form.kind in NODE_FAULTS) return;
  if (!protocols().includes(form.protocol)) [form.protocol] = protocols();
  if (form.fields.op && !operations().includes(form.fields.op)) form.fields.op = "";
}

export function faultForm() {
  const nodes = store.cluster.nodes.map((node) => node.name);
  correctChoices(nodes);
  const targetField =
    form.kind in NODE_FAULTS
      ? field("Node", "select", form, "node", {}, options(named(nodes)))
      : field("Protocol", "select", form, "protocol", {}, options(named(protocols())));
  const durationField = field("Lasts for", "input", form, "duration", { placeholder: "such as 30s", required: true });
  return card(
    { title: "Inject a fault" },
    h(
      "form",
      { class: "fault-form", onsubmit: submit, updated: refreshPreview },
      h("div", { class: "fields" }, kindField(), targetField, settingFields(nodes), durationField),
      h("p", { class: "muted" }, FAULTS[form.kind].effect),
      h(
        "div",
        { class: "submit" },
        commandLine(preview.command),
        h("button", { type: "submit", class: "button primary" }, "Inject"),
      ),
    ),
  );
}
