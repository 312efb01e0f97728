/** The form that asks for a token, in the data panel or for the whole page. */

import { useEffect, useLayoutEffect, useRef, useState } from "./preact-hooks.js";
import { html } from "./html.js";
import { keepToken } from "./stream.js";

/**
 * Ask for the token after the `Refused` error `refusal`, and call `onToken` when the user has entered one. The caller
 * passes a new error after each failed attempt. `children` say what the token is needed for. When the form goes away,
 * the element with the selector `nextFocus` inherits its focus.
 */
export function TokenForm({ refusal, action, onToken, nextFocus, children }) {
  const field = useRef(null);
  const [attempts, setAttempts] = useState(0);
  const [answered, setAnswered] = useState(null);
  useEffect(() => field.current.focus(), [refusal]);
  const passFocus = () => document.activeElement === document.body && document.querySelector(nextFocus)?.focus();
  useLayoutEffect(() => () => queueMicrotask(passFocus), []);

  const submit = (event) => {
    event.preventDefault();
    keepToken(field.current.value.trim());
    field.current.value = "";
    setAttempts(attempts + 1);
    setAnswered(refusal);
    onToken();
  };
  const isChecking = answered === refusal;
  const error = isChecking ? null : explain(refusal, attempts);
  return html`<form class="token" onSubmit=${submit}>
    ${children}
    <label for="token">Read token or API token</label>
    <input id="token" ref=${field} type="password" required pattern=" *[!-~][ -~]{0,7999}" autocomplete="off"
      aria-invalid=${Boolean(error)} aria-describedby=${error && "token-error"}
      title="A token has up to 8,000 printable ASCII characters, and not only spaces" />
    ${error && html`<p id="token-error" class="bad" role="alert">${error}</p>`}
    <button>${isChecking ? "Checking…" : action}</button>
    <p class="muted">
      The browser keeps the token only for this tab. On Kubernetes, the read token is by default in the
      key <code>read-token</code> of the Secret <code>NAME-auth</code>, such as <code>raftq-auth</code>, where NAME is the
      name of the StatefulSet.
    </p>
  </form>`;
}

/** Return why the agent has refused the tab's token, or `null` if the tab has not sent one. */
function explain(refusal, attempts) {
  const hasArrived = refusal.status !== 401;
  if (attempts === 0) {
    return hasArrived ? "The agent refused this tab's token. If it has been rotated, enter the new one." : null;
  }
  const counted = attempts > 1 ? ` (attempt ${attempts})` : "";
  if (hasArrived) return `The agent refused this token${counted}. Check it, and try again.`;
  return `The token did not reach the agent${counted}. Connect without a proxy that removes the header Authorization.`;
}
