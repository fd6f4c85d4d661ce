/** The dialog that elects leaders. */

import { html } from "../../lib/preact.js";
import { ChangeDialog } from "../../ui/change.js";
import { Field } from "../../ui/form.js";

const ofTopic = (/** @type {Fields} */ { topic }) => ({ topic: topic.trim() || null });

/** @param {{hint: string}} props */
const TopicField = ({ hint }) =>
  html`<${Field} label="Topic" name="topic" maxlength="249" placeholder="All topics"
    hint=${hint} />`;

const ELECTION_HINT =
  "The first replica of each partition becomes its leader again, for example after a restart.";

export const ElectLeaders = () =>
  html`<${ChangeDialog} name="elect-leaders" title="Elect leaders" change=${ofTopic}
    done="Elected the preferred leaders.">
    <${TopicField} hint=${ELECTION_HINT} />
  <//>`;
