/** State that lives outside the component tree. */

import { useLayoutEffect, useState } from "./preact.js";

/**
 * Creates a shared value. `use` is a hook that renders the component again after each `set`.
 * @template T
 * @param {T} value
 */
export function createStore(value) {
  /** @type {Set<(value: T) => void>} */
  const listeners = new Set();
  return {
    get: () => value,
    /** @param {T} next */
    set(next) {
      value = next;
      for (const listener of listeners) listener(next);
    },
    use() {
      const [, update] = useState(value);
      useLayoutEffect(() => {
        listeners.add(update);
        update(value);
        return () => void listeners.delete(update);
      }, []);
      return value;
    },
  };
}

/**
 * A store for a choice that the browser remembers. The first of `choices` is the default.
 * @param {string} name
 * @param {string[]} choices
 */
function createPreference(name, choices) {
  const key = `ottla.${name}`;
  const store = createStore(choices[0]);

  // Browsers that block site data throw on each access. The choice then lasts until the page is
  // closed.
  try {
    const saved = localStorage.getItem(key);
    if (saved !== null && choices.includes(saved)) store.set(saved);
  } catch {}

  const set = (/** @type {string} */ choice) => {
    store.set(choice);
    try {
      localStorage.setItem(key, choice);
    } catch {}
  };

  return { ...store, set };
}

export const theme = createPreference("theme", ["system", "light", "dark"]);
export const zone = createPreference("zone", ["local", "utc"]);
