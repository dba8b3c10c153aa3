import type { NamespaceUsage } from "../../api/types";
import { Card, ObjectLink } from "../../components";
import { pluralize } from "../../format";
import { withQuery } from "../../router";
import { computeFairShares } from "./fair-share";

const percent = new Intl.NumberFormat("en-US", { style: "percent", maximumSignificantDigits: 2 });
const RESOURCE_NAMES: Record<string, string> = { cpu: "CPU", pods: "Pod slots" };

export function Shares({ namespaces }: { namespaces: NamespaceUsage[] }) {
  const fairShares = computeFairShares(namespaces);
  const legend = fairShares.size > 0 && (
    <>
      <span class="share-mark" />
      <span class="small muted">Share by weight</span>
    </>
  );
  return (
    <Card title="Shares" actions={legend} flush>
      <table class="queue-table">
        <thead>
          <tr>
            <th>Namespace</th>
            <th class="queue-wide">Share of its most used resource</th>
            <th class="numeric">Weight</th>
            <th class="numeric">Running</th>
            <th class="numeric">Waiting</th>
          </tr>
        </thead>
        <tbody>
          {namespaces.map((usage) => (
            <tr key={usage.name}>
              <td>
                <ObjectLink namespace={usage.name} href={withQuery("/", { namespace: usage.name })}>
                  {usage.name}
                </ObjectLink>
              </td>
              <td class="queue-wide">
                <ShareBar usage={usage} fairShare={fairShares.get(usage.name)} />
              </td>
              <td class="numeric" data-label="Weight">
                {usage.weight ?? <span class="muted">Unknown</span>}
              </td>
              <Counts label="Running" jobs={usage.runningJobs} pods={usage.runningPods} />
              <Counts label="Waiting" jobs={usage.waitingJobs} pods={usage.waitingPods} />
            </tr>
          ))}
        </tbody>
      </table>
    </Card>
  );
}

function ShareBar({ usage, fairShare }: { usage: NamespaceUsage; fairShare?: number }) {
  const { share, dominantResource: resource } = usage;
  if (share === null) return <span class="muted">Share unknown</span>;
  return (
    <div class="progress queue-meter">
      <div class="progress-bar">
        {share > 0 && <span class="progress-active" style={{ width: `${100 * share}%` }} />}
      </div>
      {fairShare !== undefined && (
        <span class="share-mark" style={{ left: `${100 * fairShare}%` }} />
      )}
      <div class="small">
        {percent.format(share)}
        {resource && ` of ${RESOURCE_NAMES[resource] ?? resource}`}
        {fairShare !== undefined && (
          <span class="muted"> · {percent.format(fairShare)} by weight</span>
        )}
      </div>
    </div>
  );
}

function Counts({ label, jobs, pods }: { label: string; jobs: number; pods: number }) {
  return (
    <td class="numeric" data-label={label}>
      {pluralize(jobs, "Job")}
      <div class="small muted">{pluralize(pods, "Pod")}</div>
    </td>
  );
}
