/** The quick search (Ctrl-K) over screens and the names in the cluster. */

import { plural } from "../lib/format.js";
import { useApi, useDebounced } from "../lib/hooks.js";
import { html, useEffect, useState } from "../lib/preact.js";
import { href, navigate, useRoute } from "../lib/route.js";
import { useSession } from "../lib/session.js";
import { searchKinds } from "../registry.js";
import { Button } from "./button.js";
import { Dialog } from "./dialog.js";
import { Omissions, Notice } from "./feedback.js";
import { Icon } from "./icon.js";

/** The search starts once the input has not changed for this long. */
const SEARCH_DELAY_MS = 100;
const SUBJECTS_MAX = 5;

/**
 * Subjects have their own request and come last, so a slow registry neither delays nor moves the
 * other results.
 */
function useSubjects(/** @type {string} */ q) {
  const path = useSession().features.schema_registry && q ? "subjects" : null;
  const { data, isLoading } = useApi(path, { filter: q, limit: SUBJECTS_MAX });
  const items = path && !isLoading && data ? data.items : [];
  return {
    items: items.map(({ name }) => ({ kind: "subject", name, detail: "Schema subject" })),
    isLoading,
  };
}

/**
 * Returns the screens whose label contains `text`.
 * @param {import("../registry.js").Screen[]} entries
 * @param {string} text
 */
function matchingPages(entries, text) {
  const matches = entries.filter(({ label }) => label?.toLowerCase().includes(text.toLowerCase()));
  return matches.map(({ label, icon, path }) => {
    const [screen] = path.split("/");
    return { name: label, detail: "Page", icon, link: href([screen]) };
  });
}

/**
 * Searches the screens at once, and the cluster once `text` has settled.
 * @param {string} text
 * @param {import("../registry.js").Screen[]} entries
 * @param {string[]} segments The path of the current screen, on which some links depend.
 */
function useResults(text, entries, segments) {
  const settledText = useDebounced(text, SEARCH_DELAY_MS);
  const { data, error, isLoading } = useApi(settledText ? "search" : null, { q: settledText });
  const subjects = useSubjects(settledText);

  const matches = settledText && data ? data.items : [];
  const names = [...matches, ...subjects.items]
    .filter(({ kind }) => Object.hasOwn(searchKinds, kind))
    .map(({ kind, name, detail }) => {
      const link = searchKinds[kind].href(name, segments, detail);
      return { name, detail, icon: searchKinds[kind].icon, link };
    });
  const results = [...matchingPages(entries, text), ...names];

  const isTyping = settledText !== text;
  const needsSubjects = subjects.isLoading && results.length === 0;
  const isPending = isTyping || isLoading || needsSubjects;
  return { results, isPending, error, omissions: data?.omissions };
}

/** @param {{entries: import("../registry.js").Screen[], onClose: () => void}} props */
export function Palette({ entries, onClose }) {
  const { segments } = useRoute();
  const [text, setText] = useState("");
  const [position, setPosition] = useState(0);
  const [isSubmitted, setSubmitted] = useState(false);
  const { results, isPending, error, omissions } = useResults(text.trim(), entries, segments);
  const active = Math.min(position, results.length - 1);

  const open = (/** @type {{link: string}} */ result) => {
    onClose();
    navigate(result.link);
  };
  useEffect(
    () => void document.getElementById(`result-${active}`)?.scrollIntoView({ block: "nearest" }),
    [active],
  );

  // Enter waits for the results of the whole input.
  useEffect(() => {
    if (!isSubmitted || isPending) return;
    setSubmitted(false);
    if (results[active]) open(results[active]);
  }, [isSubmitted, isPending]);

  const keydown = (/** @type {KeyboardEvent} */ event) => {
    if (event.isComposing) return;

    if (event.key === "Enter") {
      event.preventDefault();
      setSubmitted(true);
    } else if (event.key === "ArrowDown" || event.key === "ArrowUp") {
      event.preventDefault();
      const step = event.key === "ArrowDown" ? 1 : -1;
      // The selection wraps around at both ends.
      if (results.length) setPosition((active + step + results.length) % results.length);
    }
  };
  const input = (/** @type {FieldEvent} */ event) => {
    setText(event.currentTarget.value);
    setPosition(0);
  };

  const options = results.map(
    (result, index) => html`<li id="result-${index}" role="option" aria-selected=${index === active}
      onPointerMove=${() => setPosition(index)} onClick=${() => open(result)}>
      <${Icon} name=${result.icon} /><span>${result.name}</span><small>${result.detail}</small>
    </li>`,
  );

  const indicator = isPending ? html`<span class="spinner" />` : html`<${Icon} name="search" />`;
  const activeId = active < 0 ? undefined : `result-${active}`;
  const count = isPending || error ? "" : plural(results.length, "result");

  return html`<${Dialog} kind="palette" label="Search" onClose=${onClose}>
    <div class="palette-input">
      ${indicator}
      <input role="combobox" aria-label="Search" placeholder="Search the cluster"
        aria-expanded=${results.length > 0} aria-controls="results" aria-autocomplete="list"
        aria-activedescendant=${activeId}
        autocomplete="off" autocapitalize="off" spellcheck=${false} value=${text}
        onInput=${input} onKeyDown=${keydown} />
      <${Button} kind="quiet" icon="close" label="Close" onClick=${onClose} />
    </div>
    ${error && html`<${Notice} tone="bad">${error.message}<//>`}
    <${Omissions} omissions=${omissions} />
    <ul id="results" role="listbox" aria-label="Results" hidden=${results.length === 0}>
      ${options}
    </ul>
    <div class="palette-footer">
      <span role="status">${count}</span>
      <span aria-hidden="true"><kbd>↑</kbd> <kbd>↓</kbd> select <kbd>Enter</kbd> open</span>
    </div>
  <//>`;
}
