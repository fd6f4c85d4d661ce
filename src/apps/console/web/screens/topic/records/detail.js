/** One record, beside the list or over it. The URL selects it with `partition` and `offset`. */

import { bytes, integer } from "../../../lib/format.js";
import { useApi, useDebounced } from "../../../lib/hooks.js";
import { html } from "../../../lib/preact.js";
import { href, setQuery, useRoute } from "../../../lib/route.js";
import { useSession } from "../../../lib/session.js";
import { createStore } from "../../../lib/store.js";
import { Button, CopyButton } from "../../../ui/button.js";
import { Action, Dialog } from "../../../ui/dialog.js";
import { Loaded, Notice } from "../../../ui/feedback.js";
import { JsonTree } from "../../../ui/json-tree.js";
import { Facts } from "../../../ui/page.js";
import { Time } from "../../../ui/value.js";
import { Choice, encodingOptions } from "./controls.js";
import { Download } from "./export.js";
import { CLOSED } from "./navigation.js";
import { DeleteKey, Produce } from "./produce.js";
import { changeSearch, columnsText, ENCODINGS, pathText, readColumns, shareLink } from "./query.js";
import { ReturnDeadLetters, SendAgain } from "./send.js";
import { hex, Outcome, partText } from "./table.js";

/** @typedef {import("../../../ui/json-tree.js").JsonField} JsonField */
/**
 * @typedef {Pick<import("../../topic.js").TabProps, "topic" | "denied">
 *   & {onApplied: () => void}} Props
 */
/** @typedef {{topic: string, record: Api.RecordView, url: Fields}} BodyProps */

/** A key that is held down passes records without loading them. */
const LOAD_DELAY_MS = 100;
/** @type {Record<string, string>} */
const KINDS = { AVRO: "Avro", PROTOBUF: "Protobuf", JSON: "JSON Schema" };
/** Length of the base64 text of 3 KiB. */
const DUMP_LENGTH_MAX = 4096;
const LITERAL_LENGTH_MAX = 1000;
/** Matches a filter that compares a field, such as `value.id == 7`, instead of searching text. */
const EXPRESSION = /^(key|value|headers)\b.*(==|!=|[<>]| in )/;

const wide = matchMedia("(min-width: 1260px)");
const isWide = createStore(wide.matches);
wide.addEventListener("change", () => isWide.set(wide.matches));

/** Returns the URL parameters that close the record if it covers the list. */
const revealList = () => (isWide.get() ? {} : CLOSED);

/** Returns a literal that equals a key or header in an expression, or null if there is none. */
function literal(/** @type {Api.Part | null} */ part) {
  if (!part || part.form === "base64" || part.text.length > LITERAL_LENGTH_MAX) return null;
  if (part.form === "text") return JSON.stringify(part.text);

  const isObjectOrArray = /^\s*[[{]/.test(part.text);
  return isObjectOrArray ? null : part.text;
}

const filterBy = (/** @type {string} */ condition, changes = {}) =>
  changeSearch({ ...revealList(), q: condition, ...changes });

/**
 * @param {Fields} url
 * @param {import("./query.js").Path} path
 */
const addColumn = (url, path) =>
  setQuery({ ...revealList(), columns: columnsText([...readColumns(url.columns), path]) });

/**
 * @param {string} root
 * @param {Fields} url
 * @returns {import("../../../ui/json-tree.js").FieldAction[]}
 */
function fieldActions(root, url) {
  const isComparable = (/** @type {JsonField} */ field) =>
    !field.entries && field.text.length <= LITERAL_LENGTH_MAX;
  const condition = (/** @type {JsonField} */ { path, text }) =>
    `${pathText([root, ...path])} == ${text}`;

  // Only an expression can be combined with another one.
  const filter = url.q ?? "";
  const isExpression = EXPRESSION.test(filter);
  const operand = filter.includes("||") ? `(${filter})` : filter;

  return [
    {
      label: "Filter",
      icon: "filter",
      when: isComparable,
      run: (field) => filterBy(condition(field)),
    },
    {
      label: "Add to filter",
      icon: "plus",
      when: (field) => isExpression && isComparable(field),
      run: (field) => filterBy(`${operand} && ${condition(field)}`),
    },
    { label: "Add column", icon: "column", run: ({ path }) => addColumn(url, [root, ...path]) },
  ];
}

/** @param {{part: Api.Part, name: string, url: Record<string, string>}} props */
function Content({ part, name, url }) {
  if (part.form !== "base64")
    return html`<${JsonTree} text=${part.text} label=${name} actions=${fieldActions(name, url)} />`;

  const start = part.text.slice(0, DUMP_LENGTH_MAX);
  const rest = part.text.length > DUMP_LENGTH_MAX ? " …" : "";
  // Text in another character set, or with control characters as separators, remains readable in
  // this form.
  const ascii = atob(start).replace(/[^ -~]/g, "·");
  const containsWord = /\w{4}/.test(ascii);
  const asciiDump = html`<div class="json" role="group" aria-label="${name} as ASCII">
    ${ascii}${rest}
  </div>`;

  return html`
    <div class="json">${hex(start)}${rest}</div>
    ${containsWord && asciiDump}`;
}

/**
 * Offers another encoding that also decodes the data.
 * @param {{encoding: Api.Encoding, onChoose: (encoding: string) => void}} props
 */
function AlternativeNotice({ encoding, onChoose }) {
  const name = ENCODINGS[encoding];
  const button = html`<${Button} kind="quiet" onClick=${() => onChoose(encoding)}>Use it<//>`;
  return html`<${Notice} action=${button}>The data also fits another encoding: ${name}.<//>`;
}

/** Names the schema of a key or value, or else its encoding. */
function formatName(/** @type {Api.Part} */ { schema, encoding }) {
  if (!schema) return ENCODINGS[encoding];
  return `${KINDS[schema.kind]} ${schema.message ?? ""} · schema ${schema.id}`;
}

/** @param {{part: Api.Part}} props */
function FindKeyButton({ part }) {
  const key = literal(part);
  if (!key) return null;

  // The partition of a key follows from its bytes. The filter has those only if the key is text.
  const needsAllPartitions = part.encoding !== "text";
  const search = () => filterBy(`key == ${key}`, { all: needsAllPartitions });
  return html`<${Button} kind="quiet" icon="filter" label="Find the records with this key"
    onClick=${search} />`;
}

/** @param {BodyProps & {name: "key" | "value", title: string}} props */
function PartSection({ name, title, topic, record, url }) {
  const part = record[name];
  const canDownload = useSession().features.export;
  if (!part) {
    const text = name === "key" ? "null" : "null (tombstone)";
    return html`<section class="row">
      <h3>${title}</h3><span class="unknown">${text}</span>
    </section>`;
  }

  const { problem, alternative } = part;
  const parameter = `${name}_encoding`;
  const choose = (/** @type {string} */ value) => setQuery({ [parameter]: value || null });

  const copyLabel = part.form === "base64" ? `Copy the ${name} as base64` : `Copy the ${name}`;
  const truncationNotice = html`<${Notice}>
    Only the beginning is shown. ${canDownload && "The download has all bytes."}
  <//>`;

  return html`<section class="stack">
    <div class="row">
      <h3>${title}</h3><small>${formatName(part)} · ${bytes(part.size_bytes)}</small>
      <${Choice} label="${title} encoding" options=${encodingOptions}
        value=${url[parameter] ?? ""} onChange=${choose} />
      ${name === "key" && html`<${FindKeyButton} part=${part} />`}
      ${!part.is_truncated && html`<${CopyButton} text=${part.text} label=${copyLabel} />`}
      ${canDownload && html`<${Download} topic=${topic} record=${record} name=${name} />`}
    </div>
    ${problem && html`<${Notice} tone="warn" title="Shown as bytes.">${problem}<//>`}
    ${alternative && html`<${AlternativeNotice} encoding=${alternative} onChoose=${choose} />`}
    ${part.is_truncated && truncationNotice}
    <${Content} part=${part} name=${name} url=${url} />
  </section>`;
}

/**
 * One header, with the buttons that filter by it and that add it as a column.
 * @param {{header: Api.Header, url: Fields}} props
 */
function HeaderRow({ header: { name, value }, url }) {
  const path = ["headers", name];
  const content = value
    ? html`<code>${partText(value)}</code>`
    : html`<span class="unknown">null</span>`;

  const text = literal(value);
  const filterByValue = () => filterBy(`${pathText(path)} == ${text}`);
  const filterButton = html`<${Button} kind="quiet" icon="filter" label="Filter by ${name}"
    onClick=${filterByValue} />`;

  return html`
    <dt><code>${name}</code></dt>
    <dd>
      ${content}
      ${text && filterButton}
      <${Button} kind="quiet" icon="column" label="Add the column ${name}"
        onClick=${() => addColumn(url, path)} />
    </dd>`;
}

/** @param {{record: Api.RecordView, url: Record<string, string>}} props */
function Headers({ record: { headers, header_count }, url }) {
  const rows = headers.map((header) => html`<${HeaderRow} header=${header} url=${url} />`);
  const truncationNote = html`<small>
    The first ${headers.length} of ${integer(header_count)}
  </small>`;

  return html`<section class="stack">
    <div class="row"><h3>Headers</h3>
      ${header_count === 0 && html`<span class="unknown">none</span>`}
      ${headers.length < header_count && truncationNote}
    </div>
    ${rows.length > 0 && html`<dl class="facts record-headers">${rows}</dl>`}
  </section>`;
}

/** @param {{origin: Api.Origin}} props */
function DeadLetter({ origin: { topic, partition, offset, reason } }) {
  const isKnown = partition !== null && offset !== null;
  const link = href(["topics", topic, "records"], isKnown ? { partition, offset } : {});
  const position = isKnown && `, partition ${partition}, offset ${integer(offset)}`;
  return html`<${Notice} tone="warn" title="Dead letter">
    of <a href=${link}>${topic}${position}</a>. ${reason}
  <//>`;
}

/** @param {{record: Api.RecordView}} props */
function Batch({ record }) {
  const { producer_id, producer_epoch, compression, transaction } = record.batch;
  const producer =
    producer_id === null ? "Not idempotent" : `Id ${producer_id}, epoch ${producer_epoch}`;
  const outcome = transaction === "committed" ? "Committed" : html`<${Outcome} record=${record} />`;

  /** @type {[string, Children][]} */
  const facts = [
    ["Producer", producer],
    ["Compression", compression === "uncompressed" ? "None" : compression],
    ["Transaction", transaction ? outcome : "None"],
  ];
  return html`<section class="stack"><h3>Batch</h3><${Facts} items=${facts} /></section>`;
}

/** @param {BodyProps} props */
function Body({ topic, record, url }) {
  const following = { partitions: record.partition, from: record.offset, order: "oldest" };
  const listFromHere = () =>
    changeSearch({ ...revealList(), ...following, q: null, since: null, until: null, live: null });
  const gapNotice = html`<${Notice} title="There is no record at offset ${url.offset}.">
    It was deleted, or the offset belongs to a transaction marker. This is the next record.
  <//>`;

  return html`
    ${record.offset !== url.offset && gapNotice}
    ${record.dead_letter && html`<${DeadLetter} origin=${record.dead_letter} />`}
    <div class="row spread record-time">
      <${Time} ms=${record.timestamp_ms} hasMillis /><${Outcome} record=${record} />
      <${Button} kind="quiet" icon="topic" onClick=${listFromHere}>List from here<//>
    </div>
    <${PartSection} name="key" title="Key" topic=${topic} record=${record} url=${url} />
    <${PartSection} name="value" title="Value" topic=${topic} record=${record} url=${url} />
    <${Headers} record=${record} url=${url} />
    <${Batch} record=${record} />`;
}

/** Returns whether the response lacks some headers or bytes of a record. */
function isCut(/** @type {Api.RecordView} */ { key, value, headers, header_count }) {
  if (headers.length < header_count) return true;

  const parts = [key, value, ...headers.map((header) => header.value)];
  return parts.some((part) => part && (part.is_truncated || part.base64 === null));
}

/**
 * Returns why the user cannot edit a record or delete its key. Its size counts only once its bytes
 * have been loaded.
 * @param {Api.RecordView} record
 * @param {boolean} hasBytes
 * @param {string | null} writeDenial
 * @returns {{editDenial: Denial, deleteDenial: Denial}}
 */
function denials(record, hasBytes, writeDenial) {
  if (writeDenial || !hasBytes) return { editDenial: writeDenial, deleteDenial: writeDenial };

  return {
    editDenial: isCut(record) && "The record is too large to edit.",
    deleteDenial: record.key?.base64 === null && "The key is too large.",
  };
}

/** @param {Props & {record: Api.RecordView, hasBytes: boolean}} props */
function Actions({ topic, record, hasBytes, denied, onApplied }) {
  const { key, value, dead_letter } = record;
  const { editDenial, deleteDenial } = denials(record, hasBytes, denied("write"));
  const props = { search: { topic: topic.name }, records: [record], isWhole: true, onApplied };

  // The policy is unknown without the permission DescribeConfigs. The preview then says if the
  // topic is not compacted.
  const mayBeCompacted = topic.cleanup_policy?.includes("compact") ?? true;
  const isDeletable = key && value && mayBeCompacted;

  const returnAction = html`<${Action} id="return-record" kind="primary" text="Return">
    <${ReturnDeadLetters} ...${props} />
  <//>`;
  const deleteAction =
    isDeletable &&
    html`<${Action} id="delete-key" kind="quiet" icon="trash" text="Delete this key"
      denied=${deleteDenial}>
      <${DeleteKey} topic=${topic} record=${record} onApplied=${onApplied} />
    <//>`;

  return html`<div class="row record-actions">
    ${dead_letter && returnAction}
    <${Action} id="edit-record" kind="quiet" icon="edit" text="Edit and send" denied=${editDenial}>
      ${hasBytes && html`<${Produce} topic=${topic} original=${record} onApplied=${onApplied} />`}
    <//>
    <${Action} id="send-record" kind="quiet" icon="send" text="Send again">
      <${SendAgain} ...${props} />
    <//>
    ${deleteAction}
  </div>`;
}

/**
 * Loads the record of the URL. Until it arrives, `data` is its row in the list, and never the
 * previous record.
 * @param {string} topic
 * @param {Api.RecordView | undefined} row
 */
function useRecord(topic, row) {
  const { partition, offset, key_encoding, value_encoding } = useRoute().query;
  const query = { topic, partition, offset, key_encoding, value_encoding };
  const isSettled = useDebounced(JSON.stringify(query), LOAD_DELAY_MS) === JSON.stringify(query);
  const resource = useApi(isSettled ? "record" : null, query);

  const isLoading = !isSettled || resource.isLoading;
  /** @type {Resource<Api.RecordView>} */
  const current = isLoading ? { ...resource, isLoading, data: row, error: undefined } : resource;
  return current;
}

/**
 * Opens the previous record (-1) or the next one (1).
 * @param {{navigation: import("./navigation.js").Navigation, direction: 1 | -1, icon: IconName,
 *   label: string}} props
 */
function StepButton({ navigation: { canStep, step }, direction, icon, label }) {
  const click = () => {
    if (canStep(direction)) step(direction);
  };
  return html`<${Button} kind="quiet" icon=${icon} label=${label}
    aria-disabled=${!canStep(direction) || undefined} onClick=${click} />`;
}

/** @param {Props & {navigation: import("./navigation.js").Navigation}} props */
export function Detail({ topic, denied, navigation, onApplied }) {
  const { row, close } = navigation;
  const url = useRoute().query;
  const resource = useRecord(topic.name, row);
  const record = resource.data;
  const finish = () => {
    setQuery(revealList());
    onApplied();
  };

  const copyLink =
    record &&
    html`<${CopyButton} icon="link" label="Copy the link"
      text=${shareLink(topic.name, record, url)} />`;
  const actions =
    record &&
    html`<${Actions} topic=${topic} record=${record} hasBytes=${!resource.isLoading}
      denied=${denied} onApplied=${finish} />`;
  const offset = record ? integer(record.offset) : url.offset;

  const content = html`
    <div class="row panel-header">
      <h2 aria-live="polite">Partition ${url.partition}, offset ${offset}</h2>
      <${StepButton} navigation=${navigation} direction=${-1} icon="up" label="Previous record" />
      <${StepButton} navigation=${navigation} direction=${1} icon="down" label="Next record" />
      ${copyLink}
      <${Button} kind="quiet" icon="close" label="Close" onClick=${close} />
    </div>
    ${actions}
    <div class="stack panel-body record" tabindex="0" role="group"
      aria-label="Contents of the record">
      <${Loaded} resource=${resource}>
        ${(record) => html`<${Body} topic=${topic.name} record=${record} url=${url} />`}
      <//>
    </div>`;

  if (!isWide.use())
    return html`<${Dialog} kind="panel" label="Record" onClose=${close}>${content}<//>`;
  return html`<section class="record-pane" aria-label="Record">
    ${content}
    <p class="record-keys">
      <kbd>↑</kbd><kbd>↓</kbd><span>Move</span>
      <kbd>→</kbd><span>Contents</span>
      <kbd>x</kbd><span>Select</span>
      <kbd>Esc</kbd><span>Close</span>
    </p>
  </section>`;
}
