/** The dialogs that write copies of records: send again, and return dead letters. */

import { integer, plural } from "../../../lib/format.js";
import { useStream } from "../../../lib/hooks.js";
import { html, useState } from "../../../lib/preact.js";
import { Button } from "../../../ui/button.js";
import { ChangeDialog } from "../../../ui/change.js";
import { Action } from "../../../ui/dialog.js";
import { Notice } from "../../../ui/feedback.js";
import { Field, Select } from "../../../ui/form.js";
import { PartitionerField, partitionerOf } from "./produce.js";

/**
 * @typedef {object} Props
 * @property {Api.Body<"records/search">} search
 * @property {Api.RecordView[]} records The selected records, or those on the screen.
 * @property {boolean} isWhole Whether the search has no other matches.
 * @property {() => void} onApplied
 */

const RECORDS_MAX = 1000;

const addresses = (/** @type {Api.RecordView[]} */ records) =>
  records.map(({ partition, offset }) => ({ partition, offset }));

/**
 * Lets the user choose between the given records and all matches. `selected` is empty while those
 * are searched.
 * @param {Props} props
 */
function useScope({ search, records, isWhole }) {
  const [isAll, setAll] = useState(false);
  const [found, setFound] = useState({
    records: /** @type {Props["records"]} */ ([]),
    isComplete: false,
  });

  const stream = useStream(isAll ? "records/search" : null, {
    body: { ...search, limit: RECORDS_MAX },
    onStart: () => setFound({ records: [], isComplete: false }),
    onItems: (chunks) => {
      const added = chunks.flatMap((chunk) => chunk.records);
      setFound((old) => ({
        records: [...old.records, ...added],
        isComplete: chunks[chunks.length - 1].progress.is_complete,
      }));
    },
  });

  const isDone = stream.status === "ended";
  const options = [
    {
      value: "",
      label: records.length === 1 ? "This record" : `These ${plural(records.length, "record")}`,
    },
    { value: "all", label: `All results, at most ${integer(RECORDS_MAX)}` },
  ];
  const count = plural(found.records.length, "record");
  const progress = stream.status === "open" && `Searching… ${count} so far.`;
  const scopeField = html`<${Select} label="Records" options=${options} hint=${progress}
    onInput=${(event) => setAll(Boolean(event.currentTarget.value))} />`;
  const limitNotice = html`<${Notice} tone="warn">
    The search has stopped after ${count}. There can be more.
  <//>`;
  const fields = html`
    ${!isWhole && scopeField}
    ${stream.error && html`<${Notice} tone="bad">${stream.error.message}<//>`}
    ${isDone && !found.isComplete && limitNotice}`;

  if (!isAll) return { selected: records, fields };
  return { selected: isDone ? found.records : [], fields };
}

/** @param {Props} props */
export function SendAgain(props) {
  const { topic } = props.search;
  const { selected, fields } = useScope(props);
  const [to, setTo] = useState("");

  const change = (/** @type {Fields} */ form) => {
    if (selected.length === 0 || !to.trim()) return null;
    return { topic, to: to.trim(), records: addresses(selected), partitioner: partitionerOf(form) };
  };
  const done = (/** @type {Api.Change<"send-again">} */ { records, to }) =>
    `Sent ${plural(records.length, "record")} to ${to}.`;

  return html`<${ChangeDialog} name="send-again" title="Send again" submit="Send" change=${change}
    done=${done} onApplied=${props.onApplied}>
    ${fields}
    <div class="record-target">
      <${Field} label="To topic" maxlength="249" value=${to}
        onInput=${(event) => setTo(event.currentTarget.value)} />
      <${Button} onClick=${() => setTo(topic)}>This topic<//>
    </div>
    ${to.trim() !== topic && html`<${PartitionerField} />`}
    <p class="hint">Keys, values and headers keep their bytes.</p>
  <//>`;
}

/** @param {Props} props */
export function ReturnDeadLetters(props) {
  const { selected, fields } = useScope(props);
  const [chosen, choose] = useState("");

  const letters = selected.filter(({ dead_letter }) => dead_letter && !dead_letter.lacks_value);
  const topics = [
    ...new Set(letters.flatMap(({ dead_letter }) => dead_letter?.topic ?? [])),
  ].sort();
  const to = topics.includes(chosen) ? chosen : topics[0];
  const records = addresses(letters.filter(({ dead_letter }) => dead_letter?.topic === to));
  const incomplete = selected.filter(({ dead_letter }) => dead_letter?.lacks_value).length;

  const topicField = html`<${Select} label="Original topic"
    options=${topics.map((value) => ({ value, label: value }))} value=${to}
    hint="Each record goes to its original partition."
    onInput=${(event) => choose(event.currentTarget.value)} />`;
  const incompleteNotice = html`<${Notice} tone="warn"
    title="${plural(incomplete, "dead letter")} without a value cannot be returned.">
    Open each one, follow the link to its original, and send that again.
  <//>`;

  const change = () => {
    if (!to) return null;
    return { topic: props.search.topic, to, records, partitioner: null };
  };
  const done = (/** @type {Api.Change<"return-dead-letters">} */ { records, to }) =>
    `Returned ${plural(records.length, "record")} to ${to}.`;

  return html`<${ChangeDialog} name="return-dead-letters" title="Return dead letters"
    submit="Return" change=${change} done=${done} onApplied=${props.onApplied}>
    ${fields}
    ${to && topicField}
    ${incomplete > 0 && incompleteNotice}
  <//>`;
}

/**
 * The actions for the selected records. Dead letters can also be returned without a selection.
 * @param {Props & {selection: import("./navigation.js").Selection}} props
 */
export function SendActions({ selection, ...listed }) {
  const count = selection.records.length;
  const props = count ? { ...listed, records: selection.records } : listed;
  const hasDeadLetters = props.records.some((record) => record.dead_letter);

  const selectionActions = html`
    <${Button} kind="quiet" icon="close" title="Clear the selection" onClick=${selection.clear}>
      ${integer(count)} selected
    <//>
    <${Action} id="send" icon="send" text="Send ${integer(count)} again">
      <${SendAgain} ...${props} />
    <//>`;
  const returnAction = html`<${Action} id="return" text="Return dead letters">
    <${ReturnDeadLetters} ...${props} />
  <//>`;
  return html`${count > 0 && selectionActions}${hasDeadLetters && returnAction}`;
}
