/** Source text with line numbers, and the differences between two texts. */

import { plural } from "../lib/format.js";
import { h, html, useMemo } from "../lib/preact.js";

/**
 * A deleted line has no number.
 * @typedef {{text: string, number?: number, change?: "ins" | "del"}} Line
 */
/** @typedef {"keep" | "ins" | "del"} Step What happens to one line. */

/** Larger texts are compared only by their common start and end. */
const COMPARISONS_MAX = 4_000_000;
const LINES_MAX = 10_000;
const CONTEXT_LINES = 4;

/** A trailing comma changes when an element is appended to a list, so comparisons ignore it. */
const withoutComma = (/** @type {string} */ line) => line.replace(/,$/, "");

/**
 * Counts the equal lines at the start of both texts, and those at the end of the remainder.
 * @param {string[]} old
 * @param {string[]} next
 */
function commonEnds(old, next) {
  const shorter = Math.min(old.length, next.length);

  let prefix = 0;
  while (prefix < shorter && old[prefix] === next[prefix]) prefix++;

  let suffix = 0;
  while (prefix + suffix < shorter && old.at(-1 - suffix) === next.at(-1 - suffix)) suffix++;

  return { prefix, suffix };
}

/**
 * Returns a function that gives the length of the longest common subsequence of `old` from line `i`
 * on and `next` from line `j` on. It always gives 0 if the texts are too large to compare.
 * @param {string[]} old
 * @param {string[]} next
 * @returns {(i: number, j: number) => number}
 */
function commonLengths(old, next) {
  const width = next.length + 1;
  const size = (old.length + 1) * width;
  if (size > COMPARISONS_MAX) return () => 0;

  const table = new Uint16Array(size);
  const lengthFrom = (/** @type {number} */ i, /** @type {number} */ j) => table[i * width + j];
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = next.length - 1; j >= 0; j--) {
      if (old[i] === next[j]) table[i * width + j] = lengthFrom(i + 1, j + 1) + 1;
      else table[i * width + j] = Math.max(lengthFrom(i + 1, j), lengthFrom(i, j + 1));
    }
  }
  return lengthFrom;
}

/**
 * Returns the steps that turn `old` into `next`, and keep their longest common subsequence.
 * @param {string[]} old
 * @param {string[]} next
 */
function editSteps(old, next) {
  const lengthFrom = commonLengths(old, next);

  /** @type {(i: number, j: number) => Step} */
  const stepAt = (i, j) => {
    if (i === old.length) return "ins";
    if (j === next.length) return "del";
    if (old[i] === next[j]) return "keep";
    return lengthFrom(i + 1, j) >= lengthFrom(i, j + 1) ? "del" : "ins";
  };

  /** @type {Step[]} */
  const steps = [];
  let i = 0;
  let j = 0;
  while (i < old.length || j < next.length) {
    const step = stepAt(i, j);
    steps.push(step);
    if (step !== "ins") i++;
    if (step !== "del") j++;
  }
  return steps;
}

/**
 * Returns the lines of both texts, aligned by their longest common subsequence.
 * @param {string[]} oldLines
 * @param {string[]} nextLines
 */
function compare(oldLines, nextLines) {
  const old = oldLines.map(withoutComma);
  const next = nextLines.map(withoutComma);

  // Only the lines between the common start and the common end need the quadratic comparison.
  const { prefix, suffix } = commonEnds(old, next);
  const middle = (/** @type {string[]} */ lines) => lines.slice(prefix, lines.length - suffix);
  /** @type {Step[]} */
  const steps = [
    ...Array(prefix).fill("keep"),
    ...editSteps(middle(old), middle(next)),
    ...Array(suffix).fill("keep"),
  ];

  /** @type {Line[]} */
  const lines = [];
  let i = 0;
  let j = 0;
  for (const step of steps) {
    if (step === "keep") lines.push({ text: nextLines[j], number: j + 1 });
    else if (step === "ins") lines.push({ text: nextLines[j], number: j + 1, change: "ins" });
    else lines.push({ text: oldLines[i], change: "del" });

    if (step !== "ins") i++;
    if (step !== "del") j++;
  }
  return lines;
}

/** Replaces each run of lines that are far from any change with one ellipsis. */
function foldUnchanged(/** @type {Line[]} */ lines) {
  const isNearChange = lines.map((_, index) => {
    const context = lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1);
    return context.some((line) => line.change);
  });

  /** @type {Line[]} */
  const shown = [];
  for (const [index, line] of lines.entries()) {
    if (isNearChange[index]) shown.push(line);
    else if (index === 0 || isNearChange[index - 1]) shown.push({ text: "⋯" });
  }
  return shown;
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
  const lines = useMemo(
    () => foldUnchanged(compare(old.split("\n"), text.split("\n"))),
    [old, text],
  );

  if (old === text) return html`<p class="soft">The texts are equal.</p>`;
  return html`<${Lines} lines=${lines} label=${label} />`;
}
