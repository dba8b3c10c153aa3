import { usePoll } from "../../api/poll";
import type { Queue } from "../../api/types";
import { Card, EmptyState, ErrorState, Loading, NamespaceFilter, Warnings } from "../../components";
import { useQuery, useTitle, withQuery } from "../../router";
import { Devices } from "./Devices";
import { Shares } from "./Shares";
import { WaitingJobs } from "./WaitingJobs";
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
            <p>Unfinished Jobs appear here, with the share that each namespace holds.</p>
          </EmptyState>
        </Card>
      )}
      {!!data?.namespaces.length && <Shares namespaces={data.namespaces} />}
      {!!data?.devices.length && <Devices devices={data.devices} />}
      {!!data?.namespaces.length && <WaitingJobs jobs={data.waiting} omitted={data.omittedJobs} />}
    </>
  );
}
