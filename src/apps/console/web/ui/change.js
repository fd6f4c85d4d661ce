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
  const [outcome, setOutcome] = useState(
    /** @type {{draft?: string, isBusy?: boolean, error?: Error}} */ ({}),
  );
  const previewState = usePreview(name, draft, retryKey);
  const { preview, isCurrent, retry } = previewState;

  const updateDraft = () => {
    if (!form.current) return;
    try {
      const data = new FormData(form.current);
      const fields = /** @type {Fields} */ (Object.fromEntries(data));
      const hasInvalidField = form.current.querySelector(".fields :invalid") !== null;
      const value = hasInvalidField ? null : change(fields, data);
      setDraft(value ? JSON.stringify(value) : "");
      setInputError("");
    } catch (error) {
      setDraft("");
      setInputError(/** @type {Error} */ (error).message);
    }
  };
  // A render of the parent can add or remove fields.
  useLayoutEffect(updateDraft, [children, change]);

  const isDestructive = preview != null && preview.confirm !== null;
  const isReady = preview != null && isCurrent && (!isDestructive || typed === preview.confirm);

  const apply = async (/** @type {FormEvent} */ event) => {
    event.preventDefault();
    if (!isReady || outcome.isBusy) return;

    setOutcome({ draft, isBusy: true });
    const applied = JSON.parse(draft);
    let result;
    try {
      const confirm = isDestructive ? typed : null;
      /** @type {`changes/${Api.ChangeName}/apply`} */
      const path = `changes/${name}/apply`;
      result = await post(path, { change: applied, confirm, fingerprint: preview.fingerprint });
    } catch (thrown) {
      const error = /** @type {import("../lib/api.js").ApiError} */ (thrown);
      if (error.code === "conflict") retry();

      // The user may have closed the dialog while the request was running.
      if (form.current) setOutcome({ draft, error });
      else toast(error.message, "bad");
      return;
    }

    toast(typeof done === "string" ? done : done(applied));
    if (form.current) {
      onClose();
      onApplied?.(applied, result);
    }
    reloadAll();
    setTimeout(reloadAll, PROPAGATION_MS);
  };

  const confirmation =
    isDestructive &&
    html`<${Confirmation} expected=${preview.confirm} typed=${typed} onType=${setTyped} />`;
  const submitKind = isDestructive ? "danger" : "primary";
  const failure =
    outcome.error &&
    outcome.draft === draft &&
    html`<${Notice} tone="bad">${outcome.error.message}<//>`;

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
        ${failure}
        <${Button} onClick=${onClose}>Cancel<//>
        ${action}
        <${Button} type="submit" kind=${submitKind} disabled=${!isReady}
          isBusy=${outcome.isBusy}>${submit}<//>
      </div>
    </form>
  <//>`;
}
