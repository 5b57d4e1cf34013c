import { Group, Text } from "@mantine/core";
import { AlertFix, StepFix } from "../actions/fixes";
import { OperationActions } from "../actions/operations";
import type { Message } from "../api/client";
import { Detail, Fact, Status, To } from "../components/basics";
import { Output, Reason } from "../components/Reason";
import { alertName } from "../format";
import { operationName } from "../operations";

interface Props {
  group: Message<"Group">;
  diagnosis: Message<"Diagnosis">;
  /** Those that run or wait for approval. */
  operations: Message<"Operation">[];
}

const tones: Record<string, string> = { critical: "bad", warning: "warn" };

/** More problems than these would push the next steps off the first screen. */
const shownProblems = 3;

/** The banner of a group's page. Its sentences come from the server, which keeps their values current. */
export function Diagnosis({ group, diagnosis, operations }: Props) {
  const { severity = "", clients, problems = [], response, next_steps: steps = [] } = diagnosis;
  const toApprove = (step: Message<"NextStep">) =>
    operations.find((op) => step.action === "approve" && op.id === step.subject);
  const others = operations.filter((op) => !steps.some((step) => toApprove(step) === op));
  return (
    <section aria-label="Diagnosis" className={`notice diagnosis tone-${tones[severity] ?? "info"}`}>
      <dl className="facts">
        <Fact name="Clients">{clients}</Fact>
        <Fact name="Cause">
          {problems.length > 0 && (
            <Cause problems={problems} fixesFor={steps.length === 0 ? group.spec?.id : undefined} />
          )}
        </Fact>
        <Fact name="Forestall">
          {(response || others.length > 0) && (
            <>
              {response}
              {others.map((op) => (
                <Group key={op.id} gap="xs" mt={response ? 4 : 0}>
                  <To href={`/operations/${op.id}`}>Open the operation</To>
                  {!response && (
                    <Text>
                      {operationName(op)} <Status of={op.state} />
                    </Text>
                  )}
                  <OperationActions operation={op} />
                </Group>
              ))}
            </>
          )}
        </Fact>
        <Fact name="What you can do">
          {steps.length > 0 && (
            <ol>
              {steps.map((step, i) => {
                const operation = toApprove(step);
                return (
                  <li key={`${step.action} ${step.subject} ${step.guard} ${i}`}>
                    <Reason text={step.text} />
                    <Group gap={6}>
                      {operation ? (
                        <OperationActions operation={operation} />
                      ) : (
                        <StepFix step={step} group={group} primary={i === 0} />
                      )}
                      {step.command && <code className="command code">{step.command}</code>}
                    </Group>
                  </li>
                );
              })}
            </ol>
          )}
        </Fact>
      </dl>
      {problems.length > 0 && <To href={`/groups/${group.spec?.id}/incident`}>Incident timeline</To>}
    </section>
  );
}

interface CauseProps {
  problems: Message<"Problem">[];
  /** The group, if its alerts should have their own buttons. */
  fixesFor?: string;
}

function Cause({ problems, fixesFor }: CauseProps) {
  const repeatsAlert = (p: Message<"Problem">, i: number) =>
    p.kind === "alert" && problems.slice(0, i).some((q) => q.name === p.name);
  const shown = problems.filter((p, i) => !repeatsAlert(p, i)).slice(0, shownProblems);
  const rest = problems.filter((p) => !shown.includes(p));
  return (
    <>
      <Problems problems={shown} fixesFor={fixesFor} />
      {rest.length > 0 && (
        <details>
          <Text component="summary" mt={6}>
            {rest.length} more
          </Text>
          <Problems problems={rest} fixesFor={fixesFor} />
        </details>
      )}
    </>
  );
}

function Problems({ problems, fixesFor }: CauseProps) {
  return (
    <ul>
      {problems.map(({ kind, subject, node, name, headline, output, detail }, i) => (
        <li key={[kind, subject, node, name].join()}>
          <Text fw={kind === "alert" ? undefined : 600}>
            {kind === "alert" && <b>{alertName(name)}: </b>}
            <Reason text={headline} />
          </Text>
          {output && output !== problems[i - 1]?.output && <Output text={output} />}
          <Detail text={detail} />
          {kind === "alert" && fixesFor && <AlertFix alert={{ name, node, subject, group: fixesFor }} />}
        </li>
      ))}
    </ul>
  );
}
