import { Button } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, call } from "../api/client";
import { Notice, Panel, Status } from "./basics";
import { DataTable } from "./DataTable";

/** The cluster's part of `forestall doctor`. It runs only on request, because it connects to every host. */
export function Checks() {
  const query = useQuery({
    queryKey: ["checks"],
    queryFn: () => call(api.GET("/v1/checks")),
    enabled: false,
    gcTime: 0,
  });
  return (
    <Panel
      title="Installation checks"
      actions={
        <Button size="xs" variant="default" loading={query.isFetching} onClick={() => void query.refetch()}>
          Run checks
        </Button>
      }
    >
      {query.error ? (
        <Notice tone="bad">{query.error.message}</Notice>
      ) : (
        <DataTable
          name="Check results"
          rows={query.data?.checks}
          rowKey={(c) => `${c.check} ${c.subject} ${c.detail}`}
          empty="Check all hosts and groups against the production checklist."
          columns={{
            Result: (c) => <Status of={c.status === "ok" ? "passed" : c.status} />,
            Check: (c) => c.check,
            Subject: (c) => c.subject,
            Detail: (c) => c.detail,
            Remedy: (c) => c.remedy,
          }}
        />
      )}
    </Panel>
  );
}
