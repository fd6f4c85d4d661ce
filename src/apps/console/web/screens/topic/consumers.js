/** The groups that read a topic. */

import { useApi } from "../../lib/hooks.js";
import { html } from "../../lib/preact.js";
import { href } from "../../lib/route.js";
import { Command } from "../../ui/button.js";
import { Empty, Loaded } from "../../ui/feedback.js";
import { Icon } from "../../ui/icon.js";
import { Section } from "../../ui/page.js";
import { useList } from "../../ui/table.js";
import { GroupTable } from "../group/summary.js";

/** @param {{topic: string}} props */
const NoGroups = ({ topic }) =>
  html`<${Empty} icon="group" level="3" title="No group reads this topic">
    <p>
      Groups that you may describe appear here once they are assigned a partition or commit an
      offset.
    </p>
    <${Command} text="ottla consume ${topic} --group test" />
  <//>`;

/** @param {import("../topic.js").TabProps} props */
export default function Consumers({ topic: { name } }) {
  const list = useList({ sort: "verdict" });
  const groups = useApi("groups", { ...list.query, topic: name }, { everyMs: 5000 });

  const empty = html`<${NoGroups} topic=${name} />`;
  const table = (/** @type {Api.Output<"groups">} */ page) =>
    html`<${GroupTable} list=${list} page=${page} isLoading=${groups.isLoading} empty=${empty} />`;
  const lineage = html`<a class="button" href=${href(["lineage"], { topic: name })}
    title="Also shows consumers without a group"><${Icon} name="lineage" />Lineage</a>`;
  const description =
    "The lag counts only this topic. The status and the trend cover all topics of a group.";

  return html`<${Section} title="Groups" actions=${lineage} description=${description}>
    <${Loaded} resource=${groups}>${table}<//>
  <//>`;
}
