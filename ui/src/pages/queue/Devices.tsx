import type { DeviceUsage } from "../../api/types";
import { Card } from "../../components";
import { formatCount, pluralize } from "../../format";
import { jobUrl } from "../../router";
import { ObjectLink } from "./ObjectLink";

export function Devices({ devices }: { devices: DeviceUsage[] }) {
  return (
    <Card title="Devices" flush>
      <table class="queue-table">
        <thead>
          <tr>
            <th>Node</th>
            <th class="queue-wide">Allocated</th>
            <th>Held by</th>
          </tr>
        </thead>
        <tbody>
          {devices.map(({ node, resource, total, used, holders }) => (
            <tr key={`${node}/${resource}`}>
              <td class="object-name">{node}</td>
              <td class="queue-wide">
                <div class="progress queue-meter">
                  {!!total && (
                    <div class="progress-bar">
                      {used > 0 && (
                        <span
                          class="progress-active"
                          style={{ width: `${(100 * used) / total}%` }}
                        />
                      )}
                    </div>
                  )}
                  <div class="small">
                    {formatCount(used)}
                    {total !== null && ` of ${formatCount(total)}`} {resource}
                  </div>
                </div>
              </td>
              <td>
                {holders.length === 0 && <span class="muted">No Jobs</span>}
                {holders.map((holder) => (
                  <Holder key={`${holder.namespace}/${holder.kind}/${holder.name}`} {...holder} />
                ))}
              </td>
            </tr>
          ))}
        </tbody>
      </table>
    </Card>
  );
}

function Holder({ namespace, kind, name, count, devices }: DeviceUsage["holders"][number]) {
  const names = devices.map((device) => `#${device.slice(device.indexOf("=") + 1)}`);
  return (
    <div class="device-holder">
      {kind === "Job" ? (
        <ObjectLink namespace={namespace} href={jobUrl(namespace, name)}>
          {name}
        </ObjectLink>
      ) : (
        <span class="object-name">
          {kind} {name}
        </span>
      )}{" "}
      <span class="small muted">
        {namespace} · {pluralize(count, "device")}
        {names.length > 0 && ` (${names.join(", ")})`}
      </span>
    </div>
  );
}
