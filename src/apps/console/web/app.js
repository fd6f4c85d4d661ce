/** Entry point: loads the session, then shows the login or the screen that the URL names. */

import { keepSessionAlive, loadSession } from "./lib/api.js";
import { useTitle } from "./lib/hooks.js";
import { html, render, useEffect, useLayoutEffect, useRef, useState } from "./lib/preact.js";
import { href, match, navigate, useRoute } from "./lib/route.js";
import { session } from "./lib/session.js";
import { theme } from "./lib/store.js";
import { screens } from "./registry.js";
import { Empty, ErrorState, Lazy } from "./ui/feedback.js";
import { Shell } from "./ui/shell.js";
import { Toasts } from "./ui/toast.js";

const loadLogin = () => import("./screens/login.js");
const loadController = () => import("./screens/controller.js");

function NotFound() {
  useTitle("Page not found");
  return html`<${Empty} icon="search" title="Page not found" level="1">
    <p>The console has no page at this address.</p>
    <a class="button" href="#/">Go to the start page</a>
  <//>`;
}

/**
 * Scrolls to the top when a screen opens. If it replaces another screen, it also gets the focus, as
 * a newly loaded page would.
 * @param {string} screenKey
 * @param {boolean} isRedirecting A redirect does not count as a screen.
 */
function useScreenChange(screenKey, isRedirecting) {
  const hasShownScreen = useRef(false);

  useEffect(() => {
    if (hasShownScreen.current) document.querySelector("main")?.focus({ preventScroll: true });
    scrollTo(0, 0);

    if (!isRedirecting) hasShownScreen.current = true;
  }, [screenKey]);
}

function Router() {
  const { segments } = useRoute();
  const screen = screens.find(({ path }) => match(path, segments));
  const params = screen && match(screen.path, segments);

  // `#/` redirects to the first screen if no screen has the empty path.
  const isRedirecting = !screen && segments.length === 0;
  useLayoutEffect(() => {
    if (isRedirecting) navigate(href([screens[0].path]), { replace: true });
  }, [isRedirecting]);

  // A screen keeps its state when only the tab or the query changes.
  const key = JSON.stringify([screen?.path, { ...params, tab: undefined }]);
  useScreenChange(key, isRedirecting);

  if (isRedirecting) return null;
  if (!screen) return html`<${NotFound} />`;
  return html`<${Lazy} key=${key} load=${screen.load} props=${params} />`;
}

function App() {
  const currentSession = session.use();
  const { segments } = useRoute();

  const [error, setError] = useState(null);
  const requestSession = () => {
    loadSession().catch(setError);
  };
  useLayoutEffect(requestSession, []);

  document.documentElement.dataset.theme = theme.use();

  if (!currentSession) {
    if (!error) return null;
    return html`<main class="centered">
      <${ErrorState} error=${error} onRetry=${requestSession} level="1" />
    </main>`;
  }

  const { user, node } = currentSession;
  if (!user || segments[0] === "login") {
    return html`<main class="centered"><${Lazy} load=${loadLogin} /></main>`;
  }

  return html`<${Shell} key=${user.principal}>
    ${node.is_broker ? html`<${Router} />` : html`<${Lazy} load=${loadController} />`}
  <//>`;
}

keepSessionAlive();
render(html`<${App} /><${Toasts} />`, /** @type {HTMLElement} */ (document.getElementById("app")));
