// @ts-check
/** The dialogs that move leaders and replicas. */

import { html } from "../../lib/preact.js";
import { href, navigate } from "../../lib/route.js";
import { ChangeDialog } from "../../ui/change.js";
import { Field } from "../../ui/form.js";

const ofTopic = ({ topic }) => ({ topic: topic.trim() || null });

const TopicField = ({ hint }) =>
  html`<${Field} label="Topic" name="topic" maxlength="249" placeholder="All topics" hint=${hint} />`;

export const ElectLeaders = () =>
  html`<${ChangeDialog} name="elect-leaders" title="Elect leaders" change=${ofTopic}
    done="Elected the preferred leaders.">
    <${TopicField} hint="The first replica of each partition becomes its leader again, for example after a restart." />
  <//>`;

export const SpreadPartitions = () =>
  html`<${ChangeDialog} name="spread-partitions" title="Spread partitions" submit="Start the moves" change=${ofTopic}
    done="Started the moves." onApplied=${() => navigate(href(["cluster", "reassignments"]))}>
    <${TopicField} hint="Reassigns the partitions at once, without a throttle. For large topics, use Rebalance on the
      page Balance." />
  <//>`;
