// The form that injects a fault. The server supplies the command line for its fields; see InjectFault in actions.py.

import { post } from "../api.js";
import { card, commandLine } from "../components.js";
import { h } from "../render.js";
import { acceptPress, isResting, redraw, runAction, store } from "../store.js";

const DIRECTIONS = [
  ["", "both ways"],
  ["in", "only incoming"],
  ["out", "only outgoing"],
];
const FLAG = [
  ["", "no"],
  ["true", "yes"],
];

const form = { kind: "partition", node: "", protocol: "", duration: "30s", fields: {} };
const preview = { request: "", command: "" };

function isAtNode(kind) {
  return !(kind in store.setup.fault_targets);
}

function currentAction() {
  const target = isAtNode(form.kind) ? form.node : form.protocol;
  return { action: "inject-fault", kind: form.kind, target, duration: form.duration, arguments: form.fields };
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
  if (!acceptPress("inject")) return;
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

/** Return the modes or the error codes that the chosen operation has. */
function variants(name) {
  const { op, applied } = form.fields;
  const values = store.setup.faults[form.kind].behaviours[form.protocol]
    .filter((behaviour) => behaviour.applied === Boolean(applied) && (!op || behaviour.operations.includes(op)))
    .map((behaviour) => behaviour[name]);
  return [...new Set(values)].filter(Boolean);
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
    if (name === "kind") form.fields = {};
    redraw();
  }
  const control = h(tag, { id: `fault-${name}`, value: object[name], oninput, ...attributes }, ...children);
  return h("div", { key: name, class: "field" }, h("label", { for: `fault-${name}` }, label), control);
}

function kindField() {
  const kinds = Object.entries(store.setup.faults).map(([kind, { title }]) => [kind, title]);
  const group = (label, atNode) =>
    h("optgroup", { label }, options(kinds.filter(([kind]) => isAtNode(kind) === atNode)));
  return field("Fault", "select", form, "kind", {}, group("At a node", true), group("At a protocol", false));
}

/** Return the choices for one of the fault's parameters, or null if it takes any text. */
function choicesFor({ name, type }, nodes) {
  if (type === "NODES") return [["", "all other nodes"], ...named(nodes.filter((node) => node !== form.node))];
  if (type === "DIRECTION") return DIRECTIONS;
  if (type === "FLAG") return FLAG;
  if (name === "op") return [["", "any"], ...named(operations())];
  if (name === "mode" || name === "code") return [["", "default"], ...named(variants(name))];
  return null;
}

function settingFields(nodes) {
  return store.setup.faults[form.kind].fields.map((parameter) => {
    const { label, name, initial } = parameter;
    const choices = choicesFor(parameter, nodes);
    if (choices) return field(label, "select", form.fields, name, {}, options(choices));
    const placeholder = initial ? `such as ${initial}` : "all";
    return field(label, "input", form.fields, name, { placeholder, spellcheck: "false" });
  });
}

/** Fill in initial values, and replace choices that are no longer possible, such as a node that was removed. */
function correctChoices(nodes) {
  if (!nodes.includes(form.node)) [form.node = ""] = nodes;
  if (!isAtNode(form.kind) && !protocols().includes(form.protocol)) [form.protocol] = protocols();
  for (const parameter of store.setup.faults[form.kind].fields) {
    const value = form.fields[parameter.name] ?? parameter.initial;
    const isPossible = choicesFor(parameter, nodes)?.some(([choice]) => choice === value) ?? true;
    form.fields[parameter.name] = isPossible ? value : "";
  }
}

export function faultForm() {
  const nodes = store.cluster.nodes.map((node) => node.name);
  correctChoices(nodes);
  const targetField =
    isAtNode(form.kind)
      ? field("Node", "select", form, "node", {}, options(named(nodes)))
      : field("Protocol", "select", form, "protocol", {}, options(named(protocols())));
  const durationField = field("Lasts for", "input", form, "duration", { placeholder: "such as 30s", required: true });
  return card(
    { title: "Inject a fault" },
    h(
      "form",
      { class: "fault-form", onsubmit: submit, updated: refreshPreview },
      h("div", { class: "fields" }, kindField(), targetField, settingFields(nodes), durationField),
      h("p", { class: "muted" }, store.setup.faults[form.kind].effect),
      h(
        "div",
        { class: "submit" },
        commandLine(preview.command),
        h("button", { type: "submit", class: "button primary", "aria-disabled": isResting("inject") && "true" }, "Inject"),
      ),
    ),
  );
}
