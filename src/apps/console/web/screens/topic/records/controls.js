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
/** The label for each value of the URL parameter `since`, which is an age in milliseconds. */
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

    // Emptying the box removes the current filter without Enter.
    const isCleared = text === "" && value !== "";
    if (isCleared) onSearch("");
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
  const elements = all.map(({ value, label }) => html`<option value=${value}>${label}</option>`);

  return html`<select class="choice" aria-label=${label} value=${value}
    onChange=${(event) => onChange(event.currentTarget.value)}>
    ${elements}
  </select>`;
}

/**
 * One end of the range. A time replaces an offset, and the reverse.
 * @param {{name: "from" | "until", label: string, url: Fields}} props
 */
function Bound({ name, label, url }) {
  // In the URL, "@" precedes a time in milliseconds. A number without it is an offset.
  const bound = url[name] ?? "";
  const isTime = bound.startsWith("@");
  const timeMs = isTime ? bound.slice(1) : undefined;
  const offset = isTime ? "" : bound;

  const setBound = (/** @type {string | null} */ text) => {
    // The parameter `since` sets the start as an age, and takes precedence over `from`. A change of
    // `from` must therefore remove it.
    const since = name === "until" ? url.since : null;
    changeSearch({ [name]: text, since });
  };
  const changeTime = (/** @type {FieldEvent} */ { currentTarget: { value, validity } }) => {
    if (validity.valid) setBound(value ? `@${parseTime(value)}` : null);
  };
  const changeOffset = (/** @type {FieldEvent} */ { currentTarget: { value, validity } }) => {
    if (validity.valid) setBound(value || null);
  };

  // The keys reset both fields when the kind of the bound changes.
  return html`
    <${TimeField} key="time-${isTime}" label="${label} time" defaultMs=${timeMs}
      onChange=${changeTime} />
    <${IntegerField} key="offset-${isTime}" label="${label} offset" defaultValue=${offset}
      onChange=${changeOffset} />`;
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

/** @param {{url: Fields}} props */
function OrderAndRange({ url }) {
  const ages = [
    { value: "", label: "Any time" },
    ...Object.entries(AGES).map(([value, label]) => ({ value, label })),
  ];
  // "custom" is not among the ages, so `Choice` shows it with the label `other`.
  const hasBounds = url.from || url.until;
  const range = hasBounds ? "custom" : (url.since ?? "");

  // The default order is left out of the URL.
  const setOrder = (/** @type {string} */ order) =>
    changeSearch({ order: order === "oldest" ? order : null });
  const setAge = (/** @type {string} */ ageMs) =>
    changeSearch({ since: ageMs || null, from: null, until: null });

  return html`
    <${Segmented} label="Order" options=${ORDERS} value=${url.order ?? "newest"}
      onChange=${setOrder} />
    <${Choice} label="Time range" options=${ages} other="Custom range" value=${range}
      onChange=${setAge} />`;
}

/**
 * A button for each column that the user has added, which removes the column.
 * @param {{columns: import("./query.js").Path[]}} props
 */
function RemoveColumnButtons({ columns }) {
  return columns.map((path) => {
    const name = pathText(path);
    const remove = () =>
      setQuery({ columns: columnsText(columns.filter((other) => other !== path)) });
    return html`<${Button} kind="quiet" icon="close" label="Remove the column ${name}"
      onClick=${remove}><code>${name}</code><//>`;
  });
}

/** @param {{url: Record<string, string>, partitions: Api.PartitionRow[]}} props */
export function Options({ url, partitions }) {
  // At most one of the panels "options" and "syntax" is open. The button of a panel toggles it.
  const [openPanel, setOpenPanel] = useState(/** @type {string | null} */ (null));
  const toggleProps = (/** @type {string} */ panel) => ({
    "aria-expanded": openPanel === panel,
    onClick: () => setOpenPanel(openPanel === panel ? null : panel),
  });

  const partitionOptions = [
    { value: "", label: "All partitions" },
    ...partitions.map(({ partition }) => ({
      value: String(partition),
      label: `Partition ${partition}`,
    })),
  ];
  const moreOptions = ["key_encoding", "value_encoding", "uncommitted"];
  const activeCount = moreOptions.filter((name) => url[name]).length;
  const optionsText = activeCount > 0 ? `Options (${activeCount})` : "Options";

  return html`
    <div class="row record-choices">
      ${!url.live && html`<${OrderAndRange} url=${url} />`}
      <${Choice} label="Partitions" options=${partitionOptions}
        other="Partitions ${url.partitions}" value=${url.partitions ?? ""}
        onChange=${(value) => changeSearch({ partitions: value || null })} />
      <${Button} kind="quiet" icon="settings" ...${toggleProps("options")}>${optionsText}<//>
      <${Button} kind="quiet" icon="info" ...${toggleProps("syntax")}>Syntax<//>
      <${RemoveColumnButtons} columns=${readColumns(url.columns)} />
    </div>
    ${openPanel === "options" && html`<${MoreOptions} url=${url} />`}
    ${openPanel === "syntax" && html`<${Syntax} />`}`;
}
