/** The search box and the options of a search. */

import { parseTime } from "../../../lib/format.js";
import { html, useLayoutEffect, useState } from "../../../lib/preact.js";
import { setQuery } from "../../../lib/route.js";
import { Button, Segmented } from "../../../ui/button.js";
import { Checkbox, IntegerField, Select, TimeField } from "../../../ui/form.js";
import { Icon } from "../../../ui/icon.js";
import { changeSearch, columnsText, ENCODINGS, pathText, readColumns } from "./query.js";

const ORDERS = [
  { value: "newest", label: "Newest first" },
  { value: "oldest", label: "Oldest first" },
];
const AGES = {
  900000: "Last 15 minutes",
  3600000: "Last hour",
  86400000: "Last 24 hours",
  604800000: "Last 7 days",
};
const EXAMPLES = [
  ["order 4711", "Text in the key, the value or a header, ignoring case"],
  ['key == "customer-7"', "One key; reads only its partition"],
  ['value.total > 100 && value.state in ["paid", "sent"]', "Fields of JSON, Avro or Protobuf"],
  ['headers["source"].startsWith("web")', "Also contains, endsWith and matches"],
  ["value == null || !has(value.customer)", "Tombstones and missing fields"],
];

export const encodingOptions = [
  { value: "", label: "Detect" },
  ...Object.entries(ENCODINGS).map(([value, label]) => ({ value, label })),
];

/**
 * Searches on Enter and not while the user types, because a search can read the whole topic.
 * @param {{value: string, onSearch: (text: string) => void}} props
 */
export function SearchBox({ value, onSearch }) {
  const [draft, setDraft] = useState(value);
  useLayoutEffect(() => setDraft(value), [value]);

  const input = (/** @type {FieldEvent} */ { currentTarget: { value: text } }) => {
    setDraft(text);
    if (!text && value) onSearch("");
  };
  const submit = (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    onSearch(draft.trim());
  };

  return html`<form class="record-search" role="search" aria-label="Records" onSubmit=${submit}>
    <div class="filter">
      <${Icon} name="search" />
      <input type="search" aria-label="Search records"
        placeholder="Text, or an expression: value.id == 17" enterkeyhint="search"
        autocomplete="off" autocapitalize="off" spellcheck=${false} value=${draft}
        onInput=${input} />
    </div>
    <${Button} type="submit">Search<//>
  </form>`;
}

/**
 * A select without a visible label. `other` names a value that is not among the options.
 * @param {{label: string, value: string, options: {value: string, label: string}[], other?: string,
 *   onChange: (value: string) => void}} props
 */
export function Choice({ label, value, options, other, onChange }) {
  const all = options.some((option) => option.value === value)
    ? options
    : [...options, { value, label: other }];
  return html`<select class="choice" aria-label=${label} value=${value}
    onChange=${(event) => onChange(event.currentTarget.value)}>
    ${all.map((option) => html`<option value=${option.value}>${option.label}</option>`)}
  </select>`;
}

/**
 * One end of the range. A time replaces an offset, and the reverse.
 * @param {{name: "from" | "until", label: string, url: Fields}} props
 */
function Bound({ name, label, url }) {
  const [, at, digits] = /^(@?)(.*)$/.exec(url[name] ?? "") ?? [];
  /** @type {(convert: (text: string) => string) => (event: FieldEvent) => void} */
  const change = (convert) => (event) => {
    const { value, validity } = event.currentTarget;
    if (validity.valid)
      changeSearch({ [name]: value ? convert(value) : null, since: name === "until" && url.since });
  };

  return html`
    <${TimeField} key=${Boolean(at)} label="${label} time" defaultMs=${at ? digits : undefined}
      onChange=${change((text) => `@${parseTime(text)}`)} />
    <${IntegerField} key="${name}${at}" label="${label} offset" defaultValue=${at ? "" : digits}
      onChange=${change(String)} />`;
}

/** @param {{url: Fields}} props */
function MoreOptions({ url }) {
  const encoding = (/** @type {string} */ name, /** @type {string} */ label) =>
    html`<${Select} label=${label} options=${encodingOptions} value=${url[name] ?? ""}
      onChange=${(event) => changeSearch({ [name]: event.currentTarget.value || null })} />`;
  const bounds = html`
    <${Bound} name="from" label="From" url=${url} />
    <${Bound} name="until" label="Before" url=${url} />`;

  return html`<div class="card record-options">
    ${!url.live && bounds}
    ${encoding("key_encoding", "Key encoding")}${encoding("value_encoding", "Value encoding")}
    <${Checkbox} label="Show records of aborted and open transactions"
      checked=${Boolean(url.uncommitted)}
      onChange=${(event) => changeSearch({ uncommitted: event.currentTarget.checked })} />
  </div>`;
}

function Syntax() {
  const rows = EXAMPLES.map(
    ([example, meaning]) => html`<dt>${meaning}</dt><dd><code>${example}</code></dd>`,
  );
  return html`<dl class="card facts">${rows}</dl>`;
}

/** @param {{url: Record<string, string>, partitions: Api.PartitionRow[]}} props */
export function Options({ url, partitions }) {
  const [open, setOpen] = useState("");
  const toggle = (/** @type {string} */ id) => ({
    "aria-expanded": open === id,
    onClick: () => setOpen(open === id ? "" : id),
  });

  const ages = [
    { value: "", label: "Any time" },
    ...Object.entries(AGES).map(([value, label]) => ({ value, label })),
  ];
  const orderAndRange = html`
    <${Segmented} label="Order" options=${ORDERS} value=${url.order ?? "newest"}
      onChange=${(order) => changeSearch({ order: order === "oldest" && order })} />
    <${Choice} label="Time range" options=${ages} other="Custom range"
      value=${url.from || url.until ? "custom" : (url.since ?? "")}
      onChange=${(since) => changeSearch({ since: since || null, from: null, until: null })} />`;

  const indexes = partitions.map(({ partition }) => ({
    value: String(partition),
    label: `Partition ${partition}`,
  }));
  const moreOptions = ["key_encoding", "value_encoding", "uncommitted"];
  const activeCount = moreOptions.filter((name) => url[name]).length;

  const columns = readColumns(url.columns);
  const remove = (/** @type {import("./query.js").Path} */ path) =>
    setQuery({ columns: columnsText(columns.filter((other) => other !== path)) });
  const removeButtons = columns.map(
    (path) =>
      html`<${Button} kind="quiet" icon="close" label="Remove the column ${pathText(path)}"
        onClick=${() => remove(path)}><code>${pathText(path)}</code><//>`,
  );

  return html`
    <div class="row record-choices">
      ${!url.live && orderAndRange}
      <${Choice} label="Partitions" options=${[{ value: "", label: "All partitions" }, ...indexes]}
        other="Partitions ${url.partitions}" value=${url.partitions ?? ""}
        onChange=${(value) => changeSearch({ partitions: value || null })} />
      <${Button} kind="quiet" icon="settings" ...${toggle("options")}>
        Options${activeCount > 0 && ` (${activeCount})`}
      <//>
      <${Button} kind="quiet" icon="info" ...${toggle("syntax")}>Syntax<//>
      ${removeButtons}
    </div>
    ${open === "options" && html`<${MoreOptions} url=${url} />`}
    ${open === "syntax" && html`<${Syntax} />`}`;
}
