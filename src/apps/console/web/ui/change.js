/**
 * The dialog of every change: a form, the node's preview of the current input, and the
 * confirmation.
 */

import { post } from "../lib/api.js";
import { reloadAll } from "../lib/hooks.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "../lib/preact.js";
import { Button } from "./button.js";
import { ClusterCommand } from "./cluster-command.js";
import { ClusterName } from "./cluster-name.js";
import { closeAction, Dialog } from "./dialog.js";
import { Notice } from "./feedback.js";
import { Field } from "./form.js";
import { toast } from "./toast.js";
import { SettingValue } from "./value.js";

/** @typedef {import("../lib/api.js").ApiError} ApiError */
/**
 * The state of the last request that applies a change. It is empty before the first one.
 * @typedef {{draft?: string, isBusy?: boolean, error?: Error}} Outcome
 */

/** A table with more differences starts folded. */
const UNFOLDED_ROWS_MAX = 6;
/** The preview is requested once the input has not changed for this long. */
const PREVIEW_DELAY_MS = 300;
/**
 * The screen reloads a second time this long after a change, because the change reaches this node's
 * metadata shortly after the controller has committed it.
 */
const PROPAGATION_MS = 1000;

/**
 * Returns the preview of `draft`, a change as JSON. Until `isCurrent`, the result belongs to an
 * earlier draft.
 * @param {Api.ChangeName} name
 * @param {string} draft
 * @param {unknown} retryKey
 */
function usePreview(name, draft, retryKey) {
  const [state, setState] = useState(
    /** @type {{draft?: string, preview?: Api.PreviewBody, error?: Error}} */ ({}),
  );
  const [attempt, setAttempt] = useState(0);

  useEffect(() => {
    if (!draft) return setState({});

    const abort = new AbortController();
    const finish = (/** @type {typeof state} */ result) => {
      if (!abort.signal.aborted) setState({ draft, ...result });
    };
    const load = () =>
      post(
        `changes/${name}/preview`,
        { change: JSON.parse(draft), confirm: null },
        abort.signal,
      ).then(
        (preview) => finish({ preview }),
        (error) => finish({ error }),
      );
    const timer = setTimeout(load, PREVIEW_DELAY_MS);

    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [name, draft, attempt, retryKey]);

  return { ...state, isCurrent: state.draft === draft, retry: () => setAttempt(attempt + 1) };
}

/** @param {{difference: Api.PreviewBody["differences"][number], hasOldColumn: boolean}} props */
function DifferenceRow({ difference: { name, old, new: next }, hasOldColumn }) {
  const newValue =
    next === null
      ? html`<span class="soft">removed</span>`
      : html`<${SettingValue} name=${name} value=${next} />`;

  return html`<tr>
    <th scope="row">${name}</th>
    ${hasOldColumn && html`<td class="old"><${SettingValue} name=${name} value=${old} /></td>`}
    <td class="new">${newValue}</td>
  </tr>`;
}

/** @param {{differences: Api.PreviewBody["differences"]}} props */
function Differences({ differences }) {
  const hasOld = differences.some((difference) => difference.old !== null);
  const rows = differences.map(
    (difference) => html`<${DifferenceRow} difference=${difference} hasOldColumn=${hasOld} />`,
  );

  const table = html`<table class="differences">
    <thead>
      <tr>
        <th scope="col">Name</th>
        ${hasOld && html`<th scope="col">Old</th>`}
        <th scope="col">New</th>
      </tr>
    </thead>
    <tbody>${rows}</tbody>
  </table>`;

  // A row for each partition would push the consequences out of view.
  if (differences.length <= UNFOLDED_ROWS_MAX) return table;
  return html`<details><summary>${differences.length} values change</summary>${table}</details>`;
}

/** @param {{preview: Api.PreviewBody}} props */
function PreviewDetails({ preview: { summary, differences, consequences, command } }) {
  const warnings = consequences.map((text) => html`<p>${text}</p>`);
  const equivalent =
    command &&
    html`<div><p class="hint">Equivalent command</p><${ClusterCommand} text=${command} /></div>`;

  return html`
    <p class="preview-summary" role="status">${summary}</p>
    ${differences.length > 0 && html`<${Differences} differences=${differences} />`}
    ${warnings.length > 0 && html`<${Notice} tone="warn">${warnings}<//>`}
    ${equivalent}`;
}

/**
 * The preview, the error of its request, or a prompt while the form describes no change.
 * @param {object} props
 * @param {ReturnType<typeof usePreview>} props.state
 * @param {boolean} props.hasDraft
 * @param {string} props.inputError
 */
function PreviewSection({ state: { preview, error, isCurrent, retry }, hasDraft, inputError }) {
  const isPending = hasDraft && !isCurrent;
  const retryButton = html`
    <${Button} kind="quiet" icon="reload" label="Try again" onClick=${retry} />`;
  const prompt = inputError || "Fill in the form to see what will change.";

  return html`<section class="preview" aria-label="Preview" aria-busy=${isPending}>
    <h3>Preview${isPending && html`<span class="spinner" />`}</h3>
    ${preview && html`<${PreviewDetails} preview=${preview} />`}
    ${error && html`<${Notice} tone="bad" action=${retryButton}>${error.message}<//>`}
    ${!hasDraft && html`<p class="soft" role="status">${prompt}</p>`}
  </section>`;
}

/**
 * The field in which the user types `expected` to confirm a destructive change.
 * @param {{expected: string | null, typed: string, onType: (text: string) => void}} props
 */
function Confirmation({ expected, typed, onType }) {
  const label = html`Type <code>${expected}</code> to confirm`;
  return html`<div class="fields">
    <${Field} label=${label} isCode value=${typed}
      onInput=${(event) => onType(event.currentTarget.value)} />
  </div>`;
}

/**
 * Shows why the change has failed, until the user edits it.
 * @param {{outcome: Outcome, draft: string}} props
 */
function ApplyError({ outcome, draft }) {
  if (!outcome.error || outcome.draft !== draft) return null;
  return html`<${Notice} tone="bad">${outcome.error.message}<//>`;
}

/**
 * Returns the change that the form describes as JSON, and the message of an error that `change`
 * throws. Each is empty if there is none.
 * @param {HTMLFormElement} form
 * @param {(fields: Fields, form: FormData) => unknown} change
 */
function readForm(form, change) {
  if (form.querySelector(".fields :invalid")) return { draft: "", error: "" };

  try {
    const data = new FormData(form);
    const value = change(/** @type {Fields} */ (Object.fromEntries(data)), data);
    return { draft: value ? JSON.stringify(value) : "", error: "" };
  } catch (error) {
    return { draft: "", error: /** @type {Error} */ (error).message };
  }
}

/**
 * The button applies only the change whose preview is on the screen.
 * @template {Api.ChangeName} Name
 * @param {object} props
 * @param {Name} props.name NAME in `changes/NAME/apply`.
 * @param {string} props.title
 * @param {string} [props.submit] Text of the button; the title by default.
 * @param {(fields: Fields, form: FormData) => Api.Change<Name> | null} props.change
 *   Builds the change from the named fields once all are valid. It returns null if there is nothing
 *   to change, and may throw an error with a message for the user.
 * @param {string | ((change: Api.Change<Name>) => string)} props.done
 *   Text of the toast after the change.
 * @param {unknown} [props.retryKey] The preview is repeated when this value changes.
 * @param {(change: Api.Change<Name>, result: Api.PreviewBody) => void} [props.onApplied]
 * @param {() => void} [props.onClose] Needed only outside an `Action`.
 * @param {Children} [props.action] A further button in the footer.
 * @param {Children} [props.children] The form fields.
 */
export function ChangeDialog({
  name,
  title,
  submit = title,
  change,
  done,
  retryKey,
  onApplied,
  onClose = closeAction,
  action,
  children,
}) {
  const form = useRef(/** @type {HTMLFormElement | null} */ (null));
  const [draft, setDraft] = useState("");
  const [inputError, setInputError] = useState("");
  const [typed, setTyped] = useState("");
  const [outcome, setOutcome] = useState(/** @type {Outcome} */ ({}));
  const previewState = usePreview(name, draft, retryKey);
  const { preview, isCurrent, retry } = previewState;

  const updateDraft = () => {
    if (!form.current) return;

    const input = readForm(form.current, change);
    setDraft(input.draft);
    setInputError(input.error);
  };
  // A render of the parent can add or remove fields.
  useLayoutEffect(updateDraft, [children, change]);

  const isDestructive = preview != null && preview.confirm !== null;
  const isReady = preview != null && isCurrent && (!isDestructive || typed === preview.confirm);

  // The user may close the dialog while the request is running.
  const isOpen = () => form.current !== null;

  const reportFailure = (/** @type {ApiError} */ error) => {
    if (error.code === "conflict") retry();

    if (isOpen()) setOutcome({ draft, error });
    else toast(error.message, "bad");
  };

  /** @type {(applied: Api.Change<Name>, result: Api.PreviewBody) => void} */
  const reportSuccess = (applied, result) => {
    toast(typeof done === "string" ? done : done(applied));
    if (isOpen()) {
      onClose();
      onApplied?.(applied, result);
    }

    reloadAll();
    setTimeout(reloadAll, PROPAGATION_MS);
  };

  const apply = (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    if (!isReady || outcome.isBusy) return;

    /** @type {`changes/${Api.ChangeName}/apply`} */
    const path = `changes/${name}/apply`;
    const confirm = isDestructive ? typed : null;
    const body = { change: JSON.parse(draft), confirm, fingerprint: preview.fingerprint };

    setOutcome({ draft, isBusy: true });
    post(path, body).then((result) => reportSuccess(body.change, result), reportFailure);
  };

  const confirmation =
    isDestructive &&
    html`<${Confirmation} expected=${preview.confirm} typed=${typed} onType=${setTyped} />`;
  const submitKind = isDestructive ? "danger" : "primary";

  return html`<${Dialog} label=${title} onClose=${onClose}>
    <form ref=${form} onInput=${updateDraft} onSubmit=${apply}>
      <div class="sheet-title"><h2>${title}</h2><${ClusterName} /></div>
      <div class="sheet-body">
        ${children && html`<div class="fields">${children}</div>`}
        <${PreviewSection} state=${previewState} hasDraft=${draft !== ""}
          inputError=${inputError} />
        ${confirmation}
      </div>
      <div class="sheet-footer">
        <${ApplyError} outcome=${outcome} draft=${draft} />
        <${Button} onClick=${onClose}>Cancel<//>
        ${action}
        <${Button} type="submit" kind=${submitKind} disabled=${!isReady}
          isBusy=${outcome.isBusy}>${submit}<//>
      </div>
    </form>
  <//>`;
}
