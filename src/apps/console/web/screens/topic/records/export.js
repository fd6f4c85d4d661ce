/** Saves the results of the search, or one key or value, as a file. */

import { stream as readStream } from "../../../lib/api.js";
import { bytes, integer, percent, plural } from "../../../lib/format.js";
import { useStream } from "../../../lib/hooks.js";
import { html, useEffect, useRef, useState } from "../../../lib/preact.js";
import { setQuery, useRoute } from "../../../lib/route.js";
import { useSession } from "../../../lib/session.js";
import { Button } from "../../../ui/button.js";
import { closeAction, Dialog } from "../../../ui/dialog.js";
import { Notice } from "../../../ui/feedback.js";
import { Select } from "../../../ui/form.js";
import { toast } from "../../../ui/toast.js";

const RECORDS_MAX = 100_000;
/** The browser holds the file in memory until it is saved. */
const BYTES_MAX = 250 * 2 ** 20;
const FORMATS = {
  json: ["JSON lines", "Has the exact bytes. ottla produce --json reads the file."],
  decoded_json: [
    "JSON lines, decoded",
    "Has JSON in place of Avro and Protobuf. " +
      "ottla produce --json --schema-registry reads the file.",
  ],
  csv: [
    "CSV",
    "Decoded, for spreadsheets. An apostrophe precedes text that could start a formula.",
  ],
};
/** The byte order mark makes spreadsheets read the file as UTF-8. */
const CSV_HEADER = "\ufeffpartition,offset,time,key,value,headers\n";
const NOTHING = { count: 0, size: 0, progress: /** @type {Api.SearchProgress | null} */ (null) };
const LIMIT_ADVICE = "Narrow the search, or use ottla consume, which has no limit.";
/** @type {Lookup<string, string>} */
const EXTENSIONS = { json: "json", text: "txt" };

/**
 * @param {string} name
 * @param {BlobPart[]} parts
 */
function download(name, parts) {
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** @typedef {{search: import("./query.js").Search, selected: Api.RecordView[]}} Props */

/** Returns a search for the selected records, or for all results if none is selected. */
function exportedSearch(/** @type {Props} */ { search, selected }) {
  if (!selected.length) return { ...search, limit: RECORDS_MAX };

  const partitions = [...new Set(selected.map(({ partition }) => partition))];
  const terms = partitions.map((index) => {
    const offsets = selected
      .filter(({ partition }) => partition === index)
      .map(({ offset }) => offset);
    return `partition == ${index} && offset in [${offsets.join()}]`;
  });

  return {
    ...search,
    partitions,
    partitions_of_key: undefined,
    filter: terms.join(" || "),
    limit: selected.length,
  };
}

/**
 * Describes the progress of an export, or its scope before it has started.
 * @param {typeof NOTHING} read
 * @param {number} selectedCount
 */
function statusText({ count, size, progress }, selectedCount) {
  if (progress) {
    const fraction = percent(progress.fraction);
    return `${plural(count, "record")} with ${bytes(size)}, from ${fraction} of the range.`;
  }
  if (selectedCount) return `Exports ${plural(selectedCount, "selected record")}.`;

  const limits = `${integer(RECORDS_MAX)} records or ${bytes(BYTES_MAX)}`;
  return `Exports all results of the search in its order, up to ${limits}.`;
}

/** @param {Props} props */
function ExportDialog({ search, selected }) {
  const hasRegistry = useSession().features.schema_registry;
  const [format, setFormat] = useState(/** @type {keyof typeof FORMATS} */ ("json"));
  const [isStarted, setStarted] = useState(false);
  const [{ count, size, progress }, setRead] = useState(NOTHING);
  const parts = useRef(/** @type {BlobPart[]} */ ([]));

  const stream = useStream(isStarted ? "records/export" : null, {
    body: { search: exportedSearch({ search, selected }), format },
    onItems: (chunks) => {
      const lines = chunks.flatMap((chunk) => chunk.records);
      const blob = new Blob(lines.map((line) => `${line}\n`));
      parts.current.push(blob);
      setRead((old) => ({
        count: old.count + lines.length,
        size: old.size + blob.size,
        progress: chunks[chunks.length - 1].progress,
      }));
    },
  });

  const save = () => {
    const isCsv = format === "csv";
    const name = `${search.topic}.${isCsv ? "csv" : "jsonl"}`;
    download(name, [isCsv ? CSV_HEADER : "", ...parts.current]);
    toast(`Exported ${plural(count, "record")}.`);
    closeAction();
  };

  const problem = progress?.partitions.find((partition) => partition.problem)?.problem;
  const isComplete = selected.length
    ? count === selected.length
    : progress?.is_complete && !problem;
  // An incomplete file is saved only on request.
  useEffect(() => {
    if (stream.status === "ended" && isComplete) save();
    else if (stream.status === "open" && size > BYTES_MAX) stream.cancel();
  }, [stream.status, size, progress]);

  const isStopped =
    isStarted && stream.status !== "open" && stream.status !== "idle" && !isComplete;
  const submit = (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    if (isStopped) save();
    else setStarted(true);
  };

  const offered = Object.entries(FORMATS).filter(
    ([value]) => hasRegistry || value !== "decoded_json",
  );
  const options = offered.map(([value, [label]]) => ({ value, label }));
  const choose = (/** @type {FieldEvent} */ event) =>
    setFormat(/** @type {typeof format} */ (event.currentTarget.value));
  const tone = stream.error ? "bad" : "warn";
  const reason = stream.error?.message ?? problem ?? LIMIT_ADVICE;
  const incompleteNotice = html`<${Notice} tone=${tone} title="The export is incomplete.">
    ${reason}
  <//>`;
  const submitText = isStopped ? "Save anyway" : "Export";

  return html`<${Dialog} label="Export records" onClose=${closeAction}>
    <form onSubmit=${submit}>
      <h2>Export records</h2>
      <div class="sheet-body">
        <${Select} label="Format" options=${options} value=${format} hint=${FORMATS[format][1]}
          disabled=${isStarted} onInput=${choose} />
        <p class="soft" role="status">${statusText({ count, size, progress }, selected.length)}</p>
        ${isStopped && incompleteNotice}
      </div>
      <div class="sheet-footer">
        <${Button} onClick=${closeAction}>Cancel<//>
        <${Button} type="submit" kind="primary" icon="download" isBusy=${isStarted && !isStopped}
          disabled=${isStopped && count === 0}>${submitText}<//>
      </div>
    </form>
  <//>`;
}

/**
 * An export changes nothing, so it is not an `Action`, which a read-only console would deny.
 * @param {Props} props
 */
export function Export(props) {
  const isOpen = useRoute().query.dialog === "export";
  return html`
    <${Button} icon="download" aria-haspopup="dialog"
      onClick=${() => setQuery({ dialog: "export" })}>Export<//>
    ${isOpen && html`<${ExportDialog} ...${props} />`}`;
}

/**
 * Saves the bytes of a key or value as the producer has written them. An incomplete download saves
 * nothing.
 * @param {{topic: string, record: Api.RecordView, name: "key" | "value"}} props
 */
export function Download({ topic, record, name }) {
  const [isBusy, setBusy] = useState(false);
  const save = async () => {
    const { partition, offset } = record;
    const body = { topic, partition, offset, is_key: name === "key" };
    const parts = [];

    setBusy(true);
    try {
      for await (const chunks of readStream("records/download", { body })) {
        for (const chunk of chunks)
          parts.push(Uint8Array.from(atob(chunk), (char) => char.charCodeAt(0)));
      }

      const extension = EXTENSIONS[record[name]?.encoding ?? "bytes"] ?? "bin";
      download(`${topic}-${partition}-${offset}-${name}.${extension}`, parts);
    } catch (error) {
      toast(/** @type {Error} */ (error).message, "bad");
    }
    setBusy(false);
  };

  return html`<${Button} kind="quiet" icon="download" label="Download the ${name}"
    isBusy=${isBusy} onClick=${save} />`;
}
