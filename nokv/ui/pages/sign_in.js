// The form for a token, shown when the node denies a request.

import { setToken } from "../api.js";
import { h } from "../dom.js";
import { notice } from "../widgets.js";

/** @param {string | false} reason Why the last credentials were not enough. @param {() => void} retry */
export function signIn(reason, retry) {
  const input = h("input", {
    id: "token", type: "password", required: true, autocomplete: "off", pattern: "\\s*[!-~]+\\s*",
  });
  const form = h("form", { class: "card sign-in" },
    h("h2", {}, "This cluster requires authentication"),
    h("p", { class: "muted" }, "Enter a token of a user with the permission ", h("code", {}, "monitor"),
      ". An administrator creates one with ", h("code", {}, "nokv token create USER"), "."),
    reason && notice("bad", reason),
    h("label", { for: "token" }, "Token"),
    input,
    h("button", { class: "button primary" }, "Sign in"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    setToken(input.value.trim());
    retry();
  });
  return form;
}
