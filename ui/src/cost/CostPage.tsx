import { SimpleGrid, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, call, type Message } from "../api/client";
import { GroupLink, Hint, Loaded, NodeLink, Notice, Page, Panel, Time } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { availability, money } from "./format";
import { Environments, Hosts } from "./Hosts";
import { WhatIf } from "./WhatIf";

export default function CostPage() {
  const query = useQuery({ queryKey: ["cost"], queryFn: () => call(api.GET("/v1/cost")), refetchInterval: 5000 });
  return (
    <Page title="Cost">
      <Loaded query={query}>
        {({ total = {}, groups = [], environments, hosts }) => (
          <>
            <SimpleGrid cols={{ base: 1, sm: 2 }}>
              <Panel title="Standby cost per hour">
                <Saving actual={total.hourly_cost} alwaysOn={total.always_on_hourly_cost} />
              </Panel>
              <Panel
                title="Accumulated"
                actions={
                  <Hint>
                    since <Time at={total.since} />
                  </Hint>
                }
              >
                <Saving actual={total.spent} alwaysOn={total.always_on_spent} />
              </Panel>
            </SimpleGrid>
            <Groups groups={groups} />
            <WhatIf groups={groups.filter((g) => g.inputs?.length).map((g) => g.group ?? "")} />
            <Environments environments={environments} />
            <Hosts hosts={hosts} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Saving({ actual = 0, alwaysOn = 0 }: { actual?: number; alwaysOn?: number }) {
  const saved = Math.round(100 * (1 - actual / alwaysOn));
  return (
    <div>
      <Text fz={28} fw={600}>
        {money(actual)}
      </Text>
      <Hint>
        {alwaysOn > 0
          ? `${Math.abs(saved)}% ${saved < 0 ? "more" : "less"} than always-on standbys (${money(alwaysOn)})`
          : "To see the saving, set hourly_cost on an environment or a standby rule."}
      </Hint>
    </div>
  );
}

function Groups({ groups }: { groups: Message<"GroupCost">[] }) {
  return (
    <>
      <Panel title="Groups">
        <DataTable
          name="Cost by group"
          compact
          rows={groups.toSorted((a, b) => Number(!a.problem) - Number(!b.problem))}
          rowKey={(g) => g.group}
          empty="There are no groups yet."
          columns={{
            Group: (g) => <GroupLink id={g.group} />,
            "Per hour": (g) => money(g.hourly_cost),
            "Always on": (g) => money(g.always_on_hourly_cost),
            Limit: (g) => (g.spend_limit ? money(g.spend_limit) : "None"),
            Target: (g) => availability(g.target_availability),
            Expected: (g) => availability(g.expected_availability),
            Plan: (g) => (
              <>
                <details>
                  <summary>{g.plan}</summary>
                  {g.inputs?.map((line) => (
                    <Hint key={line}>{line}</Hint>
                  ))}
                </details>
                {g.problem && <Notice tone="warn">{g.problem}</Notice>}
                {g.recommendation && <Notice tone="warn">{g.recommendation}</Notice>}
              </>
            ),
          }}
        />
      </Panel>
      <Panel title="Standbys">
        <DataTable
          name="Cost by standby"
          rows={groups.flatMap((g) => g.standbys ?? [])}
          rowKey={(s) => s.resource}
          empty="No group has a standby at the moment."
          columns={{
            Standby: (s) => <span className="nowrap">{s.resource}</span>,
            Node: (s) => <NodeLink id={s.node} />,
            Tier: (s) => s.tier,
            "Per hour": (s) => money(s.hourly_cost),
            Reason: (s) => s.reason,
          }}
        />
      </Panel>
    </>
  );
}
