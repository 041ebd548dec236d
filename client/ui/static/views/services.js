// The Services view. The server describes each screen as a Page (see services/page.py), and this module draws it.

import { get } from "../api.js";
import { toneClass } from "../charts.js";
import { actionButton, badge, commandLine, emptyState, table } from "../components.js";
import { h } from "../render.js";
import { routeLink } from "../route.js";
import { redraw, store } from "../store.js";

const PREFIX_LENGTH_MAX = 500;

// `entry` is the link to the list or entry that is shown. `link` also has the prefix and the cursor.
const shown = { entry: "", link: "", page: null, error: "", dataVersion: 0, isLoading: false };
const previousCursors = new Map(); // by the link of the page that follows

function serviceLink(service, query) {
  return routeLink(`services/${service}`, query);
}

/** Load the page if the route or the data may have changed. A slow reply delays the next request. */
async function refresh(service, query) {
  const link = serviceLink(service, query);
  if (link === shown.link && (shown.isLoading || shown.dataVersion === store.dataVersion)) return;
  const entry = serviceLink(service, { name: query.name });
  if (entry !== shown.entry) Object.assign(shown, { entry, page: null, error: "" });
  Object.assign(shown, { link, isLoading: true, dataVersion: store.dataVersion });
  const result = await get(`services/${service}`, query).then(
    (page) => ({ page, error: "" }),
    (error) => ({ error: error.message }),
  );
  if (link !== shown.link) return;
  Object.assign(shown, result, { isLoading: false });
  redraw();
}

function cellContent(cell, service) {
  if (cell.style === "badge") return badge(cell.text, cell.tone);
  if (cell.detail) return h("details", {}, h("summary", {}, cell.text), h("pre", { class: "value" }, cell.detail));
  const text = cell.link ? h("a", { href: serviceLink(service, cell.link) }, cell.text) : cell.text;
  if (cell.meter === undefined) return text;
  const bar = h("span", { css: { width: `${Math.min(1, cell.meter) * 100}%` } });
  return [h("span", { class: `meter ${toneClass(cell.tone ?? 0)}` }, bar), h("span", { class: "figure" }, text)];
}

function dataTable({ title, columns, rows }, service) {
  const isNumeric = (index) => rows.some((row) => row[index].style === "number");
  const seen = new Map(); // how often each first cell has occurred, which makes the keys of the rows unique
  const drawRow = (row) => {
    seen.set(row[0].text, (seen.get(row[0].text) ?? 0) + 1);
    const cells = row.map((cell, index) => {
      const note = cell.note && h("span", { class: "muted note" }, ` ${cell.note}`);
      const className = isNumeric(index) ? "number" : `${cell.style ?? "text"}-cell`;
      return h(
        "td",
        { class: className, title: cell.style === "code" && !cell.detail ? cell.text : null },
        cellContent(cell, service),
        note,
      );
    });
    return h("tr", { key: `${seen.get(row[0].text)} ${row[0].text}` }, cells);
  };
  const headings = columns.map((column, index) => (isNumeric(index) ? { number: column } : column));
  return h("div", { key: title, class: "data" }, title && h("h3", {}, title), table(headings, rows.map(drawRow)));
}

function filterField(label, service, query) {
  function oninput(event) {
    history.replaceState(null, "", serviceLink(service, { name: query.name, prefix: event.target.value }));
    redraw();
  }
  const attributes = { type: "search", placeholder: label, "aria-label": label, maxlength: PREFIX_LENGTH_MAX };
  return h("input", { ...attributes, spellcheck: "false", value: query.prefix ?? "", oninput });
}

function pager(page, service, query) {
  if (!page.cursor && !query.cursor) return null;
  const linkTo = (cursor) => serviceLink(service, { ...query, cursor });
  function goForward() {
    previousCursors.set(linkTo(page.cursor), query.cursor);
    location.hash = linkTo(page.cursor);
  }
  function goBack() {
    location.hash = linkTo(previousCursors.get(linkTo(query.cursor)));
  }
  const button = (label, isEnabled, onclick) =>
    h(
      "button",
      {
        type: "button",
        class: "button",
        "aria-disabled": isEnabled ? null : "true",
        onclick: isEnabled ? onclick : null,
      },
      label,
    );
  const canGoForward = page.cursor && page.cursor !== query.cursor; // They are equal while the next page loads.
  return h(
    "nav",
    { class: "buttons", "aria-label": "Pages" },
    button("Previous", query.cursor, goBack),
    button("Next", canGoForward, goForward),
  );
}

function emptyPage(page, query) {
  if (query.cursor) return emptyState("There is nothing more.");
  if (query.prefix) return emptyState(["Nothing starts with ", h("code", {}, query.prefix), "."]);
  return page.empty && emptyState(page.empty.text, page.empty.command && commandLine(page.empty.command));
}

function pageBody(page, service, query) {
  const facts = Object.entries(page.facts).map(([name, value]) =>
    h("div", { key: name }, h("dt", {}, name), h("dd", {}, value)),
  );
  const tables = page.tables.filter((candidate) => candidate.rows.length);
  return h(
    "div",
    { class: `page-body ${shown.error ? "stale" : ""}` },
    facts.length > 0 && h("dl", { class: "facts" }, facts),
    page.notice && h("p", { class: "muted" }, page.notice),
    tables.map((description) => dataTable(description, service)),
    page.body !== null && h("pre", { class: "value", tabindex: 0 }, page.body),
    !tables.length && emptyPage(page, query),
    h("footer", {}, page.command ? commandLine(page.command) : h("span", {}), pager(page, service, query)),
  );
}

function errorBanner() {
  const consequence = shown.page ? "This is the last data that could be read." : "This cannot be read now.";
  const [cause] = shown.error.split("; run `tenfold status`"); // The Cluster view shows the same as that command.
  return h("p", { class: "banner tone-warning", role: "alert" }, `${consequence} The cause: ${cause}.`);
}

function pageCard({ name: service, title }, query) {
  const { page } = shown;
  const trail = [h("a", { href: serviceLink(service) }, title), h("span", { class: "muted" }, " / "), page?.title];
  const controls = page && [
    page.filter && filterField(page.filter, service, query),
    page.buttons.map((button) => actionButton(button, { className: "primary" })),
  ];
  return h(
    "section",
    { key: shown.entry, class: "card service", "aria-label": title },
    h(
      "header",
      { class: "card-header" },
      h("h2", {}, query.name ? trail : title),
      h("div", { class: "buttons" }, controls),
    ),
    shown.error && errorBanner(),
    page ? pageBody(page, service, query) : !shown.error && emptyState("Loading…"),
  );
}

export function servicesView({ section, parameters }) {
  const { services } = store.setup;
  const current = services.find((service) => service.name === section) ?? services[0];
  refresh(current.name, parameters);
  const links = services.map((service) =>
    h("a", { href: serviceLink(service.name), "aria-current": service === current ? "page" : null }, service.title),
  );
  return h("div", { class: "services" }, h("nav", { "aria-label": "Services" }, links), pageCard(current, parameters));
}
