// The form that injects a fault. The server supplies the command line for its fields; see InjectFault in actions.py.

import { post } from "../api.js";
import { card, commandLine } from "../components.js";
import { h } from "../render.js";
import { redraw, runAction, store } from "../store.js";

// For each kind: its title, what it does, and the fields that it has besides its target and duration.
const NODE_FAULTS = {
  partition: ["Network partition", "Cuts the node off from other nodes. Clients still reach it.", { peer: "", direction: "both" }],
  latency: ["Slow network", "Delays every message between the node and other nodes.", { peer: "", amount: "80ms" }],
  "slow-disk": ["Slow disk", "Makes every fsync of the node take longer.", { amount: "50ms" }],
  "disk-full": ["Full disk", "Makes the node's writes fail as on a full disk.", {}],
  clock: ["Clock skew", "Sets the node's clock ahead, or back if the skew is negative.", { amount: "5m" }],
};
const PROTOCOL_FAULTS = {
  slow: ["Slow requests", "Delays requests before they are executed.", { amount: "200ms", op: "", rate: "" }],
  error: ["Server errors", "Answers with the protocol's own retriable error.", { op: "", rate: "0.2" }],
  throttle: ["Throttling", "Answers with the protocol's own throttling error.", { op: "", rate: "0.2" }],
  "lose-reply": ["Lost replies", "Executes requests, then drops the connection instead of replying.", { op: "", rate: "0.2" }],
};
const FAULTS = { ...NODE_FAULTS, ...PROTOCOL_FAULTS };
const DIRECTIONS = [["both", "both ways"], ["in", "only incoming"], ["out", "only outgoing"]];

const form = { kind: "partition", node: "", protocol: "", duration: "30s", fields: { ...FAULTS.partition[2] } };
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

function options(choices) {
  return choices.map(([value, label]) => h("option", { key: value, value }, label));
}

/** A labelled control that shows and changes `object[name]`. */
function field(label, tag, object, name, attributes, ...children) {
  function oninput(event) {
    object[name] = event.target.value;
    if (name === "kind") form.fields = { ...FAULTS[form.kind][2] };
    redraw();
  }
  const control = h(tag, { id: `fault-${name}`, value: object[name], oninput, ...attributes }, ...children);
  return h("div", { key: name, class: "field" }, h("label", { for: `fault-${name}` }, label), control);
}

function kindField() {
  const group = (label, faults) => h("optgroup", { label }, options(Object.entries(faults).map(([kind, [title]]) => [kind, title])));
  return field("Fault", "select", form, "kind", {}, group("At a node", NODE_FAULTS), group("At a protocol", PROTOCOL_FAULTS));
}

function settingFields(nodes) {
  const { fields } = form;
  const peers = [["", "all other nodes"], ...nodes.filter((node) => node !== form.node).map((node) => [node, node])];
  const text = (label, name, placeholder) => field(label, "input", fields, name, { placeholder, spellcheck: "false" });
  return [
    "peer" in fields && field("Other side", "select", fields, "peer", {}, options(peers)),
    "direction" in fields && field("Direction", "select", fields, "direction", {}, options(DIRECTIONS)),
    "amount" in fields && text(form.kind === "clock" ? "Skew" : "Delay", "amount", "such as 80ms"),
    "op" in fields && text("Operation", "op", "any"),
    "rate" in fields && text("Share of requests", "rate", "all"),
  ];
}

/** Replace choices that are no longer possible, such as a node that was removed. */
function correctChoices(nodes) {
  if (!nodes.includes(form.node)) [form.node = ""] = nodes;
  if (form.fields.peer && (form.fields.peer === form.node || !nodes.includes(form.fields.peer))) form.fields.peer = "";
  form.protocol ||= store.setup.protocols[0];
}

export function faultForm() {
  const nodes = store.cluster.nodes.map((node) => node.name);
  correctChoices(nodes);
  const targetField =
    form.kind in NODE_FAULTS
      ? field("Node", "select", form, "node", {}, options(nodes.map((node) => [node, node])))
      : field("Protocol", "select", form, "protocol", {}, options(store.setup.protocols.map((name) => [name, name])));
  const durationField = field("Lasts for", "input", form, "duration", { placeholder: "such as 30s", required: true });
  return card(
    { title: "Inject a fault" },
    h(
      "form",
      { class: "fault-form", onsubmit: submit, updated: refreshPreview },
      h("div", { class: "fields" }, kindField(), targetField, settingFields(nodes), durationField),
      h("p", { class: "muted" }, FAULTS[form.kind][1]),
      h("div", { class: "submit" }, commandLine(preview.command), h("button", { type: "submit", class: "button primary" }, "Inject")),
    ),
  );
}
