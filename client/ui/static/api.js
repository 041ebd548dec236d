// Calls the dashboard's server, with the token from the page's URL.

const token = new URLSearchParams(location.search).get("token") ?? "";

/** A failed call. `status` is the HTTP status, or 0 if the server did not answer. */
export class ApiError extends Error {
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

async function call(path, options) {
  let response;
  let text;
  try {
    response = await fetch(`/api/${path}`, { ...options, headers: { Authorization: `Bearer ${token}` } });
    text = await response.text();
  } catch {
    throw new ApiError("the dashboard's server does not answer", 0);
  }
  if (response.ok) return JSON.parse(text);
  const isJson = response.headers.get("Content-Type")?.startsWith("application/json");
  throw new ApiError(isJson ? JSON.parse(text).error : text, response.status);
}

export const REPORT_URL = `/report?${new URLSearchParams({ token })}`;

export function get(path, parameters = {}) {
  return call(`${path}?${new URLSearchParams(parameters)}`);
}

export function post(path, body) {
  return call(path, { method: "POST", body: JSON.stringify(body) });
}

export function sleep(milliseconds) {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}
