/**
 * The login. It appears in place of any screen, so the user continues at the same URL afterwards.
 */

import { post } from "../lib/api.js";
import { useTitle } from "../lib/hooks.js";
import { html, useEffect, useRef, useState } from "../lib/preact.js";
import { navigate, useRoute } from "../lib/route.js";
import { session, useSession } from "../lib/session.js";
import { Button } from "../ui/button.js";
import { ClusterName } from "../ui/cluster-name.js";
import { Notice } from "../ui/feedback.js";
import { Field } from "../ui/form.js";

const OIDC_ERRORS = new Map([
  ["expired", "The login took too long. Try again."],
  ["denied", "The identity provider denied the login."],
  ["provider", "The identity provider does not respond, or returned an error."],
  ["token", "The cluster rejected the identity provider's token. The node's log has the reason."],
]);

/** @param {{login: Api.SessionView["login"]}} props */
function UnavailableNotice({ login: { password, oidc, unavailable_reason: reason } }) {
  if (!reason && (password || oidc)) return null;
  return html`<${Notice} tone="warn">${reason ?? "This console offers no login."}<//>`;
}

/**
 * @param {{formRef: {current: HTMLFormElement | null}, isBusy: boolean,
 *   onLogin: (fields: Fields) => void}} props
 */
function PasswordForm({ formRef, isBusy, onLogin }) {
  const submit = (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    onLogin(/** @type {Fields} */ (Object.fromEntries(new FormData(event.currentTarget))));
  };

  return html`<form class="stack" ref=${formRef} onSubmit=${submit}>
    <${Field} label="Username" name="username" autocomplete="username" required />
    <${Field} label="Password" name="password" type="password" autocomplete="current-password"
      required />
    <${Button} type="submit" kind="primary" isBusy=${isBusy}>Log in<//>
  </form>`;
}

/** @param {{isOnlyMethod: boolean, isBusy: boolean, onLogin: () => void}} props */
function OidcButton({ isOnlyMethod, isBusy, onLogin }) {
  const kind = isOnlyMethod ? "primary" : undefined;
  return html`<${Button} kind=${kind} icon="access" isBusy=${isBusy} onClick=${onLogin}>
    Log in with single sign-on
  <//>`;
}

export default function Login() {
  useTitle("Log in");
  const { user, login, node } = useSession();
  const { segments, query } = useRoute();
  const [runningMethod, setRunningMethod] = useState(/** @type {string | null} */ (null));
  const [error, setError] = useState(OIDC_ERRORS.get(query.error));
  const form = useRef(/** @type {HTMLFormElement | null} */ (null));
  useEffect(() => form.current?.querySelector("input")?.focus(), []);

  const target = segments[0] === "login" ? query.return_to : location.hash;
  const returnTo = target?.startsWith("#/") ? target : "#/";

  const attempt = async (/** @type {string} */ method, /** @type {() => Promise<void>} */ run) => {
    setRunningMethod(method);
    setError(undefined);
    await run().catch((failure) => setError(failure.message));
    setRunningMethod(null);
  };
  const logInWithPassword = (/** @type {Fields} */ { username, password }) =>
    attempt("password", async () => {
      session.set(await post("login", { username, password }));
      navigate(returnTo, { replace: true });
    });
  const logInWithOidc = () =>
    attempt("oidc", async () => {
      const { url } = await post("login/oidc", { return_to: returnTo });
      location.assign(url);
    });

  const passwordForm = html`<${PasswordForm} formRef=${form}
    isBusy=${runningMethod === "password"} onLogin=${logInWithPassword} />`;
  const oidcButton = html`<${OidcButton} isOnlyMethod=${!login.password}
    isBusy=${runningMethod === "oidc"} onLogin=${logInWithOidc} />`;

  return html`<div class="login">
    <img src="mark.svg" alt="" width="44" height="44" />
    <h1>Log in to Ottla</h1>
    <${ClusterName} />
    <p class="soft">The cluster's ACLs decide what you can see and change.</p>
    <div class="card stack">
      ${error && html`<${Notice} tone="bad">${error}<//>`}
      <${UnavailableNotice} login=${login} />
      ${login.password && passwordForm}
      ${login.password && login.oidc && html`<p class="divider">or</p>`}
      ${login.oidc && oidcButton}
    </div>
    ${user && html`<a href=${returnTo}>Continue as ${user.principal}</a>`}
    <p class="node-version">Node ${node.id} · Ottla ${node.version}</p>
  </div>`;
}
