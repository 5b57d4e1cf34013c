import { Button, Group } from "@mantine/core";
import { Link } from "wouter";
import type { Message } from "../api/client";
import { useGroup, useHasRole } from "../api/queries";
import { alertFixes, guardFixes, startFixes, stepFixes, type Fix } from "./fixTable";

function useButtons(fixes: Fix[], primary?: boolean) {
  const operator = useHasRole("operator");
  const distinct = new Map(fixes.filter((fix) => operator || !fix.changes).map((fix) => [fix.href, fix.label]));
  return [...distinct].map(([href, label], i) => (
    <Button key={href} size="xs" variant={primary && i === 0 ? "filled" : "default"} component={Link} href={href}>
      {label}
    </Button>
  ));
}

function Fixes({ fixes }: { fixes: Fix[] }) {
  const buttons = useButtons(fixes);
  return (
    buttons.length > 0 && (
      <Group gap="xs" mt={6}>
        {buttons}
      </Group>
    )
  );
}

export function StepFix({
  step,
  group,
  primary,
}: {
  step: Message<"NextStep">;
  group: Message<"Group">;
  primary: boolean;
}) {
  return useButtons(stepFixes(step, group), primary);
}

/** The fixes for WritesWait depend on the group's driver. */
export const AlertFix = ({ alert }: { alert: Message<"Alert"> }) =>
  alert.name === "WritesWait" && alert.group ? (
    <FailoverFix id={alert.group} guard="synchrony" />
  ) : (
    <Fixes fixes={alertFixes(alert)} />
  );

export const ProtectionFix = ({ group, level }: { group?: string; level?: Message<"ProtectionLevel"> }) =>
  group && level?.guard && <FailoverFix id={group} guard={level.guard} />;

function FailoverFix({ id, guard }: { id: string; guard: string }) {
  const group = useGroup(id).data?.group;
  return group && <Fixes fixes={guardFixes(guard, group, "failover")} />;
}

/** Offers the operation that a decision recommends, and the fixes for the guards that block it. */
export function DecisionFix({ group, decision }: { group: Message<"Group">; decision?: Message<"Decision"> }) {
  if (!decision || decision.operation) return null;
  const recommended = decision.class?.match(/^recommend-(.+)/)?.[1];
  const failing = decision.guards?.filter((g) => !g.ok).map((g) => g.name) ?? [];
  if (failing.includes("suspicion")) return null; // the score is too low for any action
  return (
    <Fixes
      fixes={[
        ...startFixes(group.spec?.id, recommended),
        ...failing.flatMap((guard) => guardFixes(guard, group, recommended)),
      ]}
    />
  );
}
