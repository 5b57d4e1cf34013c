import { Button, Group } from "@mantine/core";
import { Link } from "wouter";
import type { Message } from "../api/client";
import { useGroup, useHasRole } from "../api/queries";
import { alertFixes, guardFixes, startFixes, type Fix } from "./fixTable";

function Fixes({ fixes }: { fixes: Fix[] }) {
  const operator = useHasRole("operator");
  const distinct = new Map(fixes.filter((fix) => operator || !fix.changes).map((fix) => [fix.href, fix.label]));
  if (distinct.size === 0) return null;
  return (
    <Group gap="xs" mt={6}>
      {[...distinct].map(([href, label]) => (
        <Button key={href} size="xs" variant="default" component={Link} href={href}>
          {label}
        </Button>
      ))}
    </Group>
  );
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
