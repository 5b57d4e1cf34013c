import { Button, Code, Stack, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { useLocation } from "wouter";
import { Action, Confirm } from "../actions/Action";
import { api, call, hasStatus, type Message } from "../api/client";
import { once, useHasRole } from "../api/queries";
import { GroupLink, Hint, Loaded, Loading, NodeLinks, Notice, Page, Panel } from "../components/basics";
import { DataTable } from "../components/DataTable";

type Workload = Message<"Workload">;

const purpose =
  "Agents search their own hosts for PostgreSQL, MySQL, MariaDB and Redis servers, listening systemd units, containers and libvirt domains. The search changes nothing.";

export function DiscoverButton({ primary }: { primary?: boolean }) {
  const [, navigate] = useLocation();
  const allowed = useHasRole("operator");
  return (
    <Button
      size="xs"
      variant={primary ? "filled" : "default"}
      disabled={!allowed}
      onClick={() => navigate("/discover")}
    >
      Discover workloads
    </Button>
  );
}

/** The first panel of a cluster without groups. */
export const GetStarted = () => (
  <Panel title="Start with what already runs">
    <Text>{purpose}</Text>
    <div>
      <DiscoverButton primary />
    </div>
  </Panel>
);

export function Discover() {
  const found = useQuery({
    ...once,
    queryKey: ["dry-run", "discover"],
    queryFn: () => call(api.GET("/v1/workloads")),
  });
  const again = (
    <Button size="xs" variant="default" disabled={found.isFetching} onClick={() => void found.refetch()}>
      Search again
    </Button>
  );
  return (
    <Page title="Discover workloads" actions={again}>
      <Hint>{purpose}</Hint>
      {found.isRefetchError && <Notice tone="bad">{found.error.message}</Notice>}
      {found.isFetching ? <Loading /> : <Loaded query={found}>{(result) => <Results {...result} />}</Loaded>}
    </Page>
  );
}

function Results({ workloads = [], warnings }: Message<"DiscoverWorkloadsResponse">) {
  const [created, setCreated] = useState<Workload[]>([]);
  const pending = workloads.filter((w) => w.spec && !created.includes(w));
  const onCreated = (w: Workload) => setCreated((all) => [...all, w]);
  return (
    <>
      {warnings?.map((warning) => (
        <Notice key={warning} tone="warn">
          {warning}
        </Notice>
      ))}
      <Panel
        title="Workloads"
        actions={pending.length > 0 && <Observe name="Observe all" workloads={pending} onCreated={onCreated} />}
      >
        <DataTable
          name="Discovered workloads"
          rows={workloads.toSorted((a, b) => Number(!a.spec) - Number(!b.spec))}
          rowKey={(w) => w.spec?.id ?? [w.type, w.name, w.nodes, w.skipped].join()}
          empty="No workload was found."
          columns={{
            Workload: (w) => (
              <>
                <Text fw={600}>{w.name}</Text>
                <Hint>
                  {w.type} on <NodeLinks ids={w.nodes} />
                </Hint>
              </>
            ),
            Group: (w) =>
              created.includes(w) ? <GroupLink id={w.spec?.id} /> : (w.spec?.id ?? <Hint>Skipped: {w.skipped}</Hint>),
            Actions: (w) =>
              pending.includes(w) ? (
                <Observe name="Observe" workloads={[w]} onCreated={onCreated} />
              ) : (
                w.spec && "Group created"
              ),
          }}
        />
      </Panel>
    </>
  );
}

/** Applies the workload's spec, unless that would replace a group that was created after the search. */
async function create({ spec = {} }: Workload) {
  const id = spec.id ?? "";
  const existing = await call(api.GET("/v1/groups/{id}", { params: { path: { id } } })).catch((error: Error) => {
    if (!hasStatus(error, 404)) throw error;
  });
  if (existing) throw new Error(`Group ${id} was created after this search. Choose Search again.`);
  const body = { spec, request_id: crypto.randomUUID() };
  await call(api.PUT("/v1/groups/{spec.id}", { params: { path: { "spec.id": id } }, body }));
}

interface ObserveProps {
  name: string;
  workloads: Workload[];
  onCreated: (workload: Workload) => void;
}

function Observe({ name, workloads, onCreated }: ObserveProps) {
  const run = async () => {
    for (const w of workloads) {
      await create(w);
      onCreated(w);
    }
  };
  return (
    <Action name={name} subject={workloads.length > 1 ? `${workloads.length} workloads` : workloads[0]?.name} primary>
      <Confirm run={run} withoutReason>
        <Text>With autonomy observe, Forestall probes and scores a workload, but does not start, stop or move it.</Text>
        {workloads.map((w) => (
          <Stack key={w.spec?.id} gap="xs">
            <Code block>{w.document}</Code>
            {w.notes?.map((note) => (
              <Hint key={note}>{note}</Hint>
            ))}
          </Stack>
        ))}
      </Confirm>
    </Action>
  );
}
