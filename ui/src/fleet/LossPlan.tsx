import { Group, NativeSelect, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { ProtectionFix } from "../actions/fixes";
import { api, call, type Message } from "../api/client";
import { GroupLink, Hint, Loaded, NodeLink, Notice, Panel, Status, Time, useParam } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { label } from "../format";

const outcomes = ["down", "needs_operator", "fails_over", "degraded", "unaffected"];

/** What the leader's planner would do if all hosts of an environment failed now. */
export function LossPlan({ environments }: { environments: string[] }) {
  const [chosen, choose] = useParam("lost");
  const environment = chosen || (environments[0] ?? "");
  const query = useQuery({
    queryKey: ["environment-loss", environment],
    queryFn: () => call(api.GET("/v1/environments/{environment}/loss", { params: { path: { environment } } })),
    refetchInterval: 10_000,
    staleTime: "static", // it plans every group, which is too costly to repeat on each cluster event
    gcTime: 0,
  });
  return (
    <Panel
      title={`What happens if ${environment} is lost?`}
      actions={
        <NativeSelect
          size="xs"
          aria-label="Lost environment"
          data={[...new Set([...environments, environment])]}
          value={environment}
          onChange={(event) => choose(event.target.value)}
        />
      }
    >
      <Loaded query={query}>
        {({ groups = [], quorum, quorum_reason, warnings, at }) => (
          <>
            <Group style={{ rowGap: 4 }}>
              {outcomes.map((outcome) => {
                const count = groups.filter((g) => g.outcome === outcome).length;
                return (
                  count > 0 && (
                    <Text key={outcome} fw={700}>
                      {count} <Status of={outcome} />
                    </Text>
                  )
                );
              })}
            </Group>
            <Notice
              tone={quorum === "lost" ? "bad" : quorum === "kept" ? "good" : "plain"}
              title={`Server quorum: ${quorum}`}
            >
              {quorum_reason}
            </Notice>
            {warnings?.map((warning) => (
              <Notice key={warning} tone="warn">
                {warning}
              </Notice>
            ))}
            <DataTable<Message<"GroupLoss">>
              name="Outcome by group"
              rows={groups}
              rowKey={(g) => g.group}
              empty="No group is running."
              columns={{
                Group: (g) => <GroupLink id={g.group} />,
                Outcome: { cell: (g) => <Status of={g.outcome} />, value: (g) => outcomes.indexOf(g.outcome ?? "") },
                Destination: (g) =>
                  g.to_environment && (
                    <span className="nowrap">
                      {g.to_node ? <NodeLink id={g.to_node} /> : "A new host"} in {g.to_environment}
                    </span>
                  ),
                ...(groups.some((g) => g.data_loss) && { "Data loss": (g) => label(g.data_loss) }),
                Why: (g) => (
                  <>
                    {g.reason}
                    {g.remedy && <Hint>Remedy: {g.remedy}</Hint>}
                    <ProtectionFix group={g.group} level={g} />
                  </>
                ),
              }}
            />
            <Hint>
              Planned by the leader at <Time at={at} />, as if all hosts of {environment} had just failed.
            </Hint>
          </>
        )}
      </Loaded>
    </Panel>
  );
}
