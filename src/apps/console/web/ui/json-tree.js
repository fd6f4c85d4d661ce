/**
 * A JSON document as a tree whose fields can be clicked. Numbers are shown exactly as they are
 * written.
 */

import { integer, plural } from "../lib/format.js";
import { parseJson, withCharacters, withSymbols } from "../lib/json.js";
import { html, useMemo, useState } from "../lib/preact.js";
import { Button, CopyButton } from "./button.js";
import { Icon } from "./icon.js";

/** @typedef {import("../lib/json.js").JsonNode} JsonNode */
/**
 * @typedef {object} Tree
 * @property {FieldAction[]} actions
 * @property {JsonNode | null} selected
 * @property {(node: JsonNode | null) => void} select
 */
/** @typedef {{node: JsonNode, path: JsonField["path"], tree: Tree}} NodeProps */
/** @typedef {JsonNode & {path: (string | number)[]}} JsonField */

/**
 * @typedef {object} FieldAction
 * @property {string} label
 * @property {IconName} icon
 * @property {(field: JsonField) => void} run
 * @property {(field: JsonField) => boolean} [when]
 */

/** An object or array shows this many entries at first, and as many more with each click. */
const ENTRIES_STEP = 100;
/** A text shows this many characters at first, and ten times as many with each click. */
const TEXT_STEP = 2000;
/** Larger values start folded, which bounds the number of elements for any document. */
const OPEN_LENGTH_MAX = 2000;
const OPEN_DEPTH_MAX = 4;

/** @param {{text: string, kind: string}} props */
function Text({ text, kind }) {
  const [length, setLength] = useState(TEXT_STEP);
  const readable = kind === "string" ? withCharacters : withSymbols;
  const more =
    text.length > length &&
    html`<button type="button" class="json-more" onClick=${() => setLength(length * 10)}>
      Show more (${plural(text.length - length, "character")} left)
    </button>`;

  return html`<span class="json-${kind}">${readable(text.slice(0, length))}</span>${more}`;
}

/** @param {NodeProps} props */
function Entries({ node: { entries = [] }, path, tree }) {
  const [count, setCount] = useState(ENTRIES_STEP);
  const left = entries.length - count;

  const shown = entries
    .slice(0, count)
    .map(([key, child]) => html`<${Entry} node=${child} path=${[...path, key]} tree=${tree} />`);
  const more =
    left > 0 &&
    html`<li>
      <button type="button" class="json-more" onClick=${() => setCount(count + ENTRIES_STEP)}>
        Show more (${integer(left)} left)
      </button>
    </li>`;

  return html`<ul>${shown}${more}</ul>`;
}

/** @type {(field: JsonField, actions: FieldAction[]) => Children} */
function fieldActions(field, actions) {
  const offered = actions.filter((action) => action.when?.(field) ?? true);
  const buttons = offered.map(
    ({ icon, label, run }) =>
      html`<${Button} icon=${icon} onClick=${() => run(field)}>${label}<//>`,
  );

  return html`<div class="json-actions row">
    ${buttons}
    <${CopyButton} text=${field.text} label="Copy the value" />
  </div>`;
}

/** Shows the text of a scalar, or the size of an object or array: "[3 items]", "{}". */
function nodeValue(/** @type {JsonNode} */ { kind, text, entries }) {
  if (!entries) return html`<${Text} text=${text} kind=${kind} />`;

  const [open, noun, close] = kind === "array" ? ["[", "item", "]"] : ["{", "field", "}"];
  const count = entries.length > 0 ? plural(entries.length, noun) : "";
  return html`<span class="soft">${open + count + close}</span>`;
}

/** @param {NodeProps} props */
function Entry({ node, path, tree }) {
  const [isOpen, setOpen] = useState(
    path.length < OPEN_DEPTH_MAX && node.text.length <= OPEN_LENGTH_MAX,
  );
  const size = node.entries?.length ?? 0;
  const name = String(path.at(-1)).slice(0, TEXT_STEP) || '""';
  const field = { ...node, path };
  const isSelected = tree.selected === node;

  const toggle =
    size > 0 &&
    html`<button type="button" class="json-toggle" aria-label="Contents of ${name}"
      aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)}>
      <${Icon} name=${isOpen ? "down" : "right"} />
    </button>`;

  return html`<li>
    <div class="json-line">
      ${toggle}
      <button type="button" class="json-key" aria-expanded=${isSelected}
        onClick=${() => tree.select(isSelected ? null : node)}>${name}</button>
      ${nodeValue(node)}
    </div>
    ${isSelected && fieldActions(field, tree.actions)}
    ${size > 0 && isOpen && html`<${Entries} node=${node} path=${path} tree=${tree} />`}
  </li>`;
}

/**
 * Text that is not a JSON object or array is shown as it is.
 * @param {{text: string, label: string, actions?: FieldAction[]}} props
 */
export function JsonTree({ text, label, actions = [] }) {
  const root = useMemo(() => parseJson(text), [text]);
  const [selected, select] = useState(/** @type {JsonNode | null} */ (null));

  const tree = { actions, selected, select };
  const content = root?.entries?.length
    ? html`<${Entries} key=${text} node=${root} path=${[]} tree=${tree} />`
    : html`<${Text} key=${text} text=${text} kind=${root?.kind ?? "text"} />`;
  return html`<div class="json" role="group" aria-label=${label}>${content}</div>`;
}
