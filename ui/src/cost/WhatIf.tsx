import { NativeSelect, SimpleGrid, TextInput } from "@mantine/core";
import { useDebouncedValue } from "@mantine/hooks";
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { api, call, type Message } from "../api/client";
import { once } from "../api/queries";
import { Hint, Loaded, Notice, Panel, To, useParam } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { duration, seconds } from "../format";
import { Curve } from "./Curve";
import { availability, money } from "./format";

/** A numeric input whose text lives in the URL. */
function useNumber(name: string) {
  const [text, setText] = useParam(name);
  const [settled] = useDebouncedValue(text.trim(), 300);
  const valid = /^(\d+\.?\d*|\.\d+)$/.test(settled);
  return {
    value: valid ? Number(settled) : undefined,
    input: {
      value: text,
      placeholder: "Unchanged",
      error: settled && !valid ? "Enter a number that is not negative." : undefined,
      onChange: (e: { target: { value: string } }) => setText(e.target.value),
    },
  };
}

export function WhatIf({ groups }: { groups: string[] }) {
  const [group, setGroup] = useParam("group");
  const target = useNumber("availability");
  const limit = useNumber("limit");
  const rate = useNumber("rate");
  const body = {
    group,
    availability: target.value,
    spend_limit: limit.value,
    requests_per_second: rate.value && Math.ceil(rate.value),
  };
  const query = useQuery({
    queryKey: ["cost-plan", body, groups.length],
    queryFn: () => call(api.POST("/v1/cost:plan", { body })),
    placeholderData: keepPreviousData,
    ...once,
  });
  const proposes = [target, limit, rate].some((field) => field.value !== undefined);
  return (
    <Panel title="Cost against risk" actions={group && <To href={`/groups/${group}/edit`}>Edit {group}</To>}>
      <Hint>Try other settings. Nothing is applied. The curve shows the optimiser without spend limits.</Hint>
      <SimpleGrid cols={{ base: 1, sm: 4 }}>
        <NativeSelect
          label="Group"
          value={group}
          onChange={(e) => setGroup(e.target.value)}
          data={[{ value: "", label: "All groups" }, ...groups]}
        />
        <TextInput label="Availability target (%)" {...target.input} />
        <TextInput label="Hourly limit per group" {...limit.input} />
        <TextInput label="Minimum requests per second" {...rate.input} />
      </SimpleGrid>
      <Loaded query={query}>{(plan) => <Result plan={plan} proposes={proposes} />}</Loaded>
    </Panel>
  );
}

function Result({ plan, proposes }: { plan: Message<"PlanCostResponse">; proposes: boolean }) {
  const { current, proposed, curve = [], groups = [] } = plan;
  if (curve.length === 0) return <Hint>No group has a standby rule.</Hint>;
  const marks = [{ ...current, name: "Current" }, ...(proposes ? [{ ...proposed, name: "Proposed" }] : [])];
  return (
    <>
      {groups
        .filter((g) => proposes && g.problem)
        .slice(0, 3)
        .map((g) => (
          <Notice key={g.group} tone="warn" title={g.group}>
            {g.problem}
          </Notice>
        ))}
      <SimpleGrid cols={{ base: 1, lg: 2 }}>
        <Curve points={curve} marks={marks} />
        <DataTable
          name="Cost of each target"
          filter={false}
          rows={[...marks, ...curve.map((p) => ({ ...p, name: availability(p.target_availability) }))]}
          rowKey={(p) => p.name}
          empty=""
          columns={{
            Target: (p) => p.name,
            "Cluster cost per hour": (p) => money(p.hourly_cost),
            "Downtime per year": (p) => duration(seconds(p.downtime_per_year)),
            Plan: (p) => `${p.plan ?? ""}${p.unmet_groups ? ` (groups below target: ${p.unmet_groups})` : ""}`,
          }}
        />
      </SimpleGrid>
    </>
  );
}
