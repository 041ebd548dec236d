// The page's address after the `#`, such as `#services/queues?name=jobs`. Links and the back button work as usual.

/** Return the current view, its section, and the parameters. */
export function currentRoute() {
  const [path, query = ""] = location.hash.slice(1).split("?");
  const [view, section = ""] = path.split("/");
  return { view, section, parameters: Object.fromEntries(new URLSearchParams(query)) };
}

/** Return the `href` of a path with parameters. Empty parameters are left out. */
export function routeLink(path, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return query ? `#${path}?${query}` : `#${path}`;
}
