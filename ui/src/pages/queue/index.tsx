import { usePoll } from "../../api/poll";
import type { Queue } from "../../api/types";
import { Card, EmptyState, ErrorState, Loading, NamespaceFilter, Warnings } from "../../components";
import { useQuery, useTitle, withQuery } from "../../router";
import { Devices } from "./Devices";
import { QueuedJobs } from "./QueuedJobs";
import { Reservations } from "./Reservations";
import { Shares } from "./Shares";
import "./queue.css";

export function QueuePage() {
  useTitle("Queue");
  const namespace = useQuery().get("namespace") ?? "";
  const { data, error } = usePoll<Queue>(withQuery("/queue", { namespace }));
  return (
    <>
      <div class="page-header">
        <h1>Queue</h1>
        <NamespaceFilter selected={namespace} shared />
      </div>
      <Warnings warnings={data?.notes} />
      {!data && <Card flush>{error ? <ErrorState error={error} /> : <Loading />}</Card>}
      {data?.namespaces.length === 0 && (
        <Card flush>
          <EmptyState title="Nothing is running or waiting">
            <p>Unfinished Jobs appear here, with what they wait for.</p>
          </EmptyState>
        </Card>
      )}
      {!!data?.namespaces.length && <QueuedJobs queue={data} />}
      {data && data.namespaces.length > (namespace ? 0 : 1) && (
        <Shares namespaces={data.namespaces} />
      )}
      {!!data?.reserved.length && <Reservations queue={data} />}
      {!!data?.devices.length && <Devices queue={data} />}
    </>
  );
}
