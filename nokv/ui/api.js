// Requests to the node that served the page. A token is kept for the life of the browser tab, and is never a cookie.

import { queryOf } from "./dom.js";

const TOKEN = "nokv-token";
/** The node waits two seconds for others; some routes do so twice. */
const TIMEOUT_MS = 8000;

export class ApiError extends Error {
  /** @param {number} status 0 if there was no response. @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

/** @param {string | null} token */
export function setToken(token) {
  if (token === null) sessionStorage.removeItem(TOKEN);
  else sessionStorage.setItem(TOKEN, token);
}

/**
 * @template {keyof Routes} R
 * @param {R} route
 * @param {Values} [parameters]
 * @returns {Promise<Routes[R]>}
 */
export async function get(route, parameters = {}) {
  const headers = hasToken() ? { authorization: `Bearer ${sessionStorage.getItem(TOKEN)}` } : undefined;
  let response, body;
  try {
    response = await fetch(`api/${route}${queryOf(parameters)}`, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    body = await response.text();
  } catch {
    throw new ApiError(0, "This node does not respond, so the page is out of date. Every node serves the dashboard.");
  }
  if (response.ok) return JSON.parse(body);
  const isJson = response.headers.get("content-type") === "application/json";
  throw new ApiError(response.status, isJson ? JSON.parse(body).error : body.trim());
}
