// The field in which the user types a key, and that key's place on the hash ring.

import { get } from "./api.js";
import { h } from "./render.js";
import { redraw } from "./store.js";

const KEY_LENGTH_MAX = 500;

export const lookup = { key: "", location: null }; // `location` is the reply to /api/locate

async function lookUp(key) {
  lookup.key = key;
  const location = key ? await get("locate", { key }).catch(() => null) : null;
  if (key !== lookup.key) return; // The user has typed on.
  lookup.location = location;
  redraw();
}

export function keyField(placeholder) {
  return h("input", {
    type: "search",
    placeholder,
    "aria-label": "Find a key",
    maxlength: KEY_LENGTH_MAX,
    spellcheck: "false",
    value: lookup.key,
    oninput: (event) => lookUp(event.target.value),
  });
}
