// A small virtual DOM. A view returns a tree of `h(...)` calls, and `render` changes only what differs from the last
// tree. Elements therefore keep their focus, selection, scroll position and typed text. Strings become text nodes.
//
// Special attributes:
// - `key` identifies an element among its siblings when they move.
// - `onclick` and the like are event listeners.
// - `value` is set only when the view changes it, so that it does not overwrite what the user is typing.
// - `css` is an object of style properties, which the content security policy does not allow as an attribute.
// - `created(element)` runs once the element is in the page, and `updated(element)` after every render.

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";
const NOT_ATTRIBUTES = new Set(["key", "value", "css", "created", "updated"]);
const TEXT = "#text";

const childrenOf = new WeakMap(); // the virtual children that each element shows

/** Describe an element. Children are descriptions, strings, numbers or arrays; null, false and "" leave a gap. */
export function h(tag, attributes, ...children) {
  return { tag, attributes: attributes ?? {}, children };
}

/** Make the contents of `container` match the described children. */
export function render(container, ...children) {
  const hooks = [];
  updateChildren(container, children, hooks);
  for (const hook of hooks) hook();
}

/** Flatten nested children. One without a key is identified by its position, which gaps and lists do not shift. */
function flatten(children, path = "") {
  return children.flatMap((child, index) => {
    const position = `${path}.${index}`;
    if (Array.isArray(child)) return flatten(child, position);
    if (child === null || child === undefined || child === false || child === "") return [];
    if (typeof child !== "object") return [{ tag: TEXT, text: String(child), id: `${position} text` }];
    const { key } = child.attributes;
    return [{ ...child, id: `${key === undefined ? position : `${path}:${key}`} ${child.tag}` }];
  });
}

function updateChildren(parent, children, hooks) {
  const previous = childrenOf.get(parent) ?? [];
  const unclaimed = new Map(previous.map((child) => [child.id, child]));
  const current = flatten(children);
  for (const child of current) {
    const old = unclaimed.get(child.id);
    unclaimed.delete(child.id);
    child.node = old?.node ?? createNode(parent, child.tag);
    if (child.tag !== TEXT) updateElement(child, old, hooks);
    else if (child.text !== old?.text) child.node.data = child.text;
  }
  // Old nodes go first, so that the others need not move. An element that moves loses the focus.
  const kept = new Set(current.map((child) => child.node));
  for (const child of previous) if (!kept.has(child.node)) removeNode(child.node);
  let next = parent.firstChild;
  for (const child of current) {
    if (child.node === next) next = next.nextSibling;
    else parent.insertBefore(child.node, next);
  }
  childrenOf.set(parent, current);
}

/** Remove a node. If it has the focus, its parent takes that over, so that the keyboard stays where it was. */
function removeNode(node) {
  const parent = node.parentElement;
  const hasFocus = node.contains(document.activeElement);
  node.remove();
  if (!hasFocus) return;
  if (parent.tabIndex < 0) parent.tabIndex = -1;
  parent.focus({ preventScroll: true });
}

function createNode(parent, tag) {
  if (tag === TEXT) return document.createTextNode("");
  const isSvg = tag === "svg" || parent.namespaceURI === SVG_NAMESPACE;
  return isSvg ? document.createElementNS(SVG_NAMESPACE, tag) : document.createElement(tag);
}

function updateElement({ node, attributes, children }, old, hooks) {
  const before = old?.attributes ?? {};
  for (const name of Object.keys({ ...before, ...attributes })) {
    const value = attributes[name];
    if (NOT_ATTRIBUTES.has(name) || value === before[name]) continue;
    if (name.startsWith("on")) node[name] = value ?? null;
    else if (value === undefined || value === null || value === false) node.removeAttribute(name);
    else node.setAttribute(name, value === true ? "" : value);
  }
  for (const name of Object.keys({ ...before.css, ...attributes.css })) {
    node.style.setProperty(name, attributes.css?.[name] ?? "");
  }
  updateChildren(node, children, hooks);
  if (attributes.value !== before.value && attributes.value !== node.value) node.value = attributes.value ?? "";
  if (attributes.created && !old) hooks.push(() => attributes.created(node));
  if (attributes.updated) hooks.push(() => attributes.updated(node));
}
