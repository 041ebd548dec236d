// Data that a view reads from the server only while it is shown.

import { get } from "./api.js";
import { h } from "./render.js";
import { latestTime, redraw } from "./store.js";

/**
 * Return a function for a view to call whenever it draws. It returns `{data, error}` for its parameters, and reads
 * `path` again if there has been a new sample since the last read. A slow reply delays the next request.
 */
export function createFeed(path) {
  let feed = { query: null };
  async function load(current, parameters) {
    Object.assign(current, { isLoading: true, time: latestTime() });
    const result = await get(path, parameters).then(
      (data) => ({ data, error: "" }),
      (error) => ({ error: error.message }),
    );
    Object.assign(current, result, { isLoading: false });
    redraw();
  }
  return (parameters = {}) => {
    const query = JSON.stringify(parameters);
    if (query !== feed.query) feed = { query, data: null, error: "" };
    if (!feed.isLoading && feed.time !== latestTime()) load(feed, parameters);
    return feed;
  };
}

/** The banner for a feed whose last read has failed. */
export function feedError({ data, error }) {
  const consequence = data ? "This is the last data that could be read." : "This cannot be read now.";
  return error && h("p", { class: "banner tone-warning", role: "alert" }, `${consequence} The cause: ${error}.`);
}
