import type { Queue } from "../../api/types";
import { Card, RelativeTime } from "../../components";

/** The room that nodes keep for waiting Jobs, and the last Job that has to end for each. */
export function Reservations({ queue: { reserved, jobs } }: { queue: Queue }) {
  const nameJob = (run: string) => (jobs[run] ? `${jobs[run].namespace}/${jobs[run].name}` : run);
  return (
    <Card title="Reservations" flush>
      <table class="queue-table">
        <thead>
          <tr>
            <th>Node</th>
            <th class="queue-wide">Reserved for</th>
            <th>Waits for</th>
          </tr>
        </thead>
        <tbody>
          {reserved.map(({ node, holder, waitsFor }) => (
            <tr key={`${node}/${holder}`}>
              <td class="object-name">{node}</td>
              <td class="queue-wide">{nameJob(holder)}</td>
              <td>
                {waitsFor ? nameJob(waitsFor.name) : "–"}
                {waitsFor && (
                  <div class="small muted">
                    {waitsFor.deadline ? (
                      <>
                        Runs out of time <RelativeTime time={waitsFor.deadline} />
                      </>
                    ) : (
                      "No time limit"
                    )}
                  </div>
                )}
              </td>
            </tr>
          ))}
        </tbody>
      </table>
    </Card>
  );
}
