/** The dialogs that change subjects. */

import { html } from "../../lib/preact.js";
import { href, navigate } from "../../lib/route.js";
import { ChangeDialog } from "../../ui/change.js";
import { Field, Select, TextArea } from "../../ui/form.js";
import { formatted, levelName, LEVELS, TYPES } from "./version.js";

/** Parses `NAME=SUBJECT@VERSION`, and throws an error for the user if `line` has another form. */
function parseReference(/** @type {string} */ line) {
  const match = /^([^=]+)=(.+)@(\d{1,9})$/.exec(line);
  if (!match) throw new Error(`Write the reference “${line}” as NAME=SUBJECT@VERSION.`);

  const [, name, subject, version] = match;
  return { name: name.trim(), subject: subject.trim(), version: Number(version) };
}

/** Parses one reference per line, and ignores blank lines. */
function parseReferences(/** @type {string} */ text) {
  const lines = text.split("\n").map((line) => line.trim());
  return lines.filter(Boolean).map(parseReference);
}

/** @param {Api.SubjectDetails["references"][number]} reference */
const referenceText = ({ name, subject, version }) => `${name}=${subject ?? ""}@${version}`;

/**
 * @param {object} props
 * @param {string} [props.subject]
 * @param {Api.SubjectDetails} [props.base] The version from which the text starts.
 */
export function RegisterSchema({ subject = "", base }) {
  const baseSchema = base ? formatted(base.schema) : "";
  const baseReferences = base?.references.map(referenceText).join("\n");

  const change = (/** @type {Fields} */ fields) => {
    const schema = fields.schema.replaceAll("\r\n", "\n");
    const isUnedited = schema === baseSchema && fields.references === baseReferences;
    if (isUnedited) throw new Error("Edit the schema to check it.");

    return {
      subject: base ? subject : fields.subject.trim(),
      type: fields.type,
      schema,
      references: parseReferences(fields.references),
    };
  };

  const types = Object.entries(TYPES).map(([value, label]) => ({ value, label }));
  const subjectField = html`<${Field} label="Subject" name="subject" required
    defaultValue=${subject} placeholder="orders-value" />`;

  const title = base ? `New version of ${subject}` : "Register a schema";
  const done = (/** @type {Api.Change<"register-schema">} */ applied) =>
    `Registered a version of ${applied.subject}.`;
  const showComparison = (/** @type {Api.Change<"register-schema">} */ applied) =>
    navigate(href(["schemas", applied.subject], { compare: base?.version }));

  return html`<${ChangeDialog} name="register-schema" title=${title} submit="Register"
    change=${change} done=${done} onApplied=${showComparison}>
    <div class="pair">
      ${!base && subjectField}
      <${Select} label="Type" name="type" options=${types} defaultValue=${base?.type} />
    </div>
    <${TextArea} label="Schema" name="schema" required isCode rows="12"
      defaultValue=${baseSchema} />
    <details open=${Boolean(baseReferences)}>
      <summary>References</summary>
      <${TextArea} label="References" name="references" isCode rows="2"
        defaultValue=${baseReferences} placeholder="com.example.Address=address@1"
        hint="One NAME=SUBJECT@VERSION per line." />
    </details>
  <//>`;
}

/** @param {{subject: string, selected: Api.SubjectDetails}} props */
export function DeleteSchema({ subject, selected: { version, versions } }) {
  const options = [
    ...(versions.length > 1 ? [{ value: String(version), label: `Version ${version}` }] : []),
    { value: "", label: "The subject with all versions" },
  ];
  const leave = (/** @type {Api.Change<"delete-schema">} */ change) =>
    navigate(href(change.version ? ["schemas", subject] : ["schemas"]), { replace: true });
  const done = (/** @type {Api.Change<"delete-schema">} */ { version }) =>
    version ? `Deleted version ${version} of ${subject}.` : `Deleted subject ${subject}.`;

  return html`<${ChangeDialog} name="delete-schema" title="Delete schema" onApplied=${leave}
    change=${(fields) => ({ subject, version: fields.version ? Number(fields.version) : null })}
    done=${done}>
    <${Select} label="Versions to delete" name="version" options=${options} />
  <//>`;
}

/**
 * @param {object} props
 * @param {string | null} props.subject `null` for the default of the registry.
 * @param {string | null} props.current Its own level, or `null` if it has none.
 */
export function SetCompatibility({ subject, current }) {
  const levels = Object.entries(LEVELS).map(([value, meaning]) => ({
    value,
    label: `${levelName(value)}: ${meaning}`,
  }));
  const options = subject ? [{ value: "", label: "Default of the registry" }, ...levels] : levels;
  const name = subject ? "compatibility level" : "default compatibility level";

  const change = (/** @type {Fields} */ { level }) => {
    if (level === (current ?? "")) return null;
    return { subject, level: level || null };
  };

  return html`<${ChangeDialog} name="set-schema-compatibility" title="Set the ${name}"
    submit="Apply" change=${change}
    done="Changed the ${name} of ${subject ?? "the registry"}.">
    <${Select} label="Level" name="level" options=${options} defaultValue=${current ?? ""} />
  <//>`;
}
