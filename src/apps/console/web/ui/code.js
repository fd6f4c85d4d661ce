/** Source text with line numbers, and the differences between two texts. */

import { plural } from "../lib/format.js";
import { h, html, useMemo } from "../lib/preact.js";

/**
 * A deleted line has no number.
 * @typedef {{text: string, number?: number, change?: "ins" | "del"}} Line
 */

/** Larger texts are compared only by their common start and end. */
const COMPARISONS_MAX = 4_000_000;
const LINES_MAX = 10_000;
const CONTEXT_LINES = 4;

/**
 * Returns the lines of both texts, aligned by their longest common subsequence.
 * Ignores trailing commas, which change when an element is appended to a list.
 * @param {string[]} oldLines
 * @param {string[]} nextLines
 */
function compare(oldLines, nextLines) {
  const [old, next] = [oldLines, nextLines].map((lines) =>
    lines.map((line) => line.replace(/,$/, "")),
  );

  // Only the lines between the common start and the common end need the quadratic comparison.
  let start = 0;
  let oldEnd = old.length;
  let nextEnd = next.length;
  while (start < oldEnd && start < nextEnd && old[start] === next[start]) start++;
  while (oldEnd > start && nextEnd > start && old[oldEnd - 1] === next[nextEnd - 1]) {
    oldEnd--;
    nextEnd--;
  }

  const width = nextEnd - start + 1;
  const size = (oldEnd - start + 1) * width;
  // `common[at(i, j)]` is the length of the longest common subsequence of the lines from `i` and
  // `j` on.
  const common = new Uint16Array(size <= COMPARISONS_MAX ? size : 0);
  const at = (/** @type {number} */ i, /** @type {number} */ j) =>
    (i - start) * width + (j - start);
  for (let i = oldEnd - 1; common.length && i >= start; i--) {
    for (let j = nextEnd - 1; j >= start; j--) {
      common[at(i, j)] =
        old[i] === next[j]
          ? common[at(i + 1, j + 1)] + 1
          : Math.max(common[at(i + 1, j)], common[at(i, j + 1)]);
    }
  }

  /** @type {Line[]} */
  const lines = [];
  for (let i = 0, j = 0; i < old.length || j < next.length;) {
    const isInside = i >= start && (i < oldEnd || j < nextEnd);
    if (!isInside || (i < oldEnd && j < nextEnd && old[i] === next[j])) {
      lines.push({ text: nextLines[j], number: ++j });
      i++;
    } else if (j === nextEnd || (i < oldEnd && !(common[at(i + 1, j)] < common[at(i, j + 1)]))) {
      lines.push({ text: oldLines[i++], change: "del" });
    } else {
      lines.push({ text: nextLines[j], number: ++j, change: "ins" });
    }
  }
  return lines;
}

/** @param {{lines: Line[], label: string}} props */
function Lines({ lines, label }) {
  const rows = lines.slice(0, LINES_MAX).map(({ text, number, change }) => {
    const content = h(change ?? "span", null, text);
    return html`<div class=${change} data-number=${number}>${content}</div>`;
  });
  const omitted = lines.length - LINES_MAX;

  return html`<div class="code" role="group" aria-label=${label}>
    ${rows}
    ${omitted > 0 && html`<div><span>${plural(omitted, "more line")}</span></div>`}
  </div>`;
}

/** @param {{text: string, label: string}} props */
export function Code({ text, label }) {
  const lines = text.split("\n").map((text, index) => ({ text, number: index + 1 }));
  return html`<${Lines} label=${label} lines=${lines} />`;
}

/**
 * Shows the changed lines with a few lines around them.
 * @param {{old: string, text: string, label: string}} props
 */
export function Diff({ old, text, label }) {
  const lines = useMemo(() => {
    const all = compare(old.split("\n"), text.split("\n"));
    const isNearChange = all.map((_, index) =>
      all
        .slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1)
        .some((line) => line.change),
    );

    return all.flatMap((line, index) => {
      if (isNearChange[index]) return line;
      // One ellipsis replaces each run of omitted lines.
      return isNearChange[index - 1] === false ? [] : { text: "⋯" };
    });
  }, [old, text]);

  if (old === text) return html`<p class="soft">The texts are equal.</p>`;
  return html`<${Lines} lines=${lines} label=${label} />`;
}
