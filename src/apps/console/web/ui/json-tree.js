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
 * @typedef {{actions: FieldAction[], selected: JsonNode | null, select: (node: JsonNode | null) => void}} Tree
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

const ENTRIES_STEP = 100;
const TEXT_STEP = 2000;
/** Larger values start folded, which bounds the number of elements for any document. */
const OPEN_LENGTH_MAX = 2000;
const OPEN_DEPTH_MAX = 4;

/** @param {{text: string, kind: string}} props */
function Text({ text, kind }) {
  const [length, setLength] = useState(TEXT_STEP);
  const readable = kind === "string" ? withCharacters : withSymbols;
  return html`<span class="json-${kind}">${readable(text.slice(0, length))}</span>
    ${
      text.length > length &&
      html`<button type="button" class="json-more" onClick=${() => setLength(length * 10)}>
      Show more (${plural(text.length - length, "character")} left)
    </button>`
    }`;
}

/** @param {NodeProps} props */
function Entries({ node: { entries = [] }, path, tree }) {
  const [count, setCount] = useState(ENTRIES_STEP);
  const left = entries.length - count;
  return html`<ul>
    ${entries.slice(0, count).map(
      ([key, child]) => html`<${Entry} node=${child} path=${[...path, key]}
      tree=${tree} />`,
    )}
    ${
      left > 0 &&
      html`<li><button type="button" class="json-more" onClick=${() => setCount(count + ENTRIES_STEP)}>
      Show more (${integer(left)} left)
    </button></li>`
    }
  </ul>`;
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
  const summary =
    node.kind === "array"
      ? `[${size ? plural(size, "item") : ""}]`
      : `{${size ? plural(size, "field") : ""}}`;
  return html`<li>
    <div class="json-line">
      ${
        size > 0 &&
        html`<button type="button" class="json-toggle" aria-label="Contents of ${name}" aria-expanded=${isOpen}
        onClick=${() => setOpen(!isOpen)}><${Icon} name=${isOpen ? "down" : "right"} /></button>`
      }
      <button type="button" class="json-key" aria-expanded=${isSelected}
        onClick=${() => tree.select(isSelected ? null : node)}>${name}</button>
      ${
        node.entries
          ? html`<span class="soft">${summary}</span>`
          : html`<${Text} text=${node.text}
        kind=${node.kind} />`
      }
    </div>
    ${
      isSelected &&
      html`<div class="json-actions row">
      ${tree.actions
        .filter((action) => action.when?.(field) ?? true)
        .map(
          ({ icon, label, run }) => html`
        <${Button} icon=${icon} onClick=${() => run(field)}>${label}<//>`,
        )}
      <${CopyButton} text=${node.text} label="Copy the value" />
    </div>`
    }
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
  return html`<div class="json" role="group" aria-label=${label}>
    ${
      root?.entries?.length
        ? html`<${Entries} key=${text} node=${root} path=${[]} tree=${{ actions, selected, select }} />`
        : html`<${Text} key=${text} text=${text} kind=${root?.kind ?? "text"} />`
    }
  </div>`;
}
