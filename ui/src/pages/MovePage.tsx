import { Text } from "@mantine/core";
import { Drain, DrainMaintenance } from "../actions/drain";
import { CancelMove, GroupMoves, MoveEnvironment } from "../actions/environments";
import { Hint, Loaded, NodeLink, Page, Panel, Status, Time } from "../components/basics";
import { useMove } from "../fleet/parts";
import { duration, label, unix } from "../format";

/** The progress, and then the report, of a failover, failback or drain. */
export default function MovePage({ environment, id }: { environment: string; id: string }) {
  const query = useMove(environment, id);
  return (
    <Loaded query={query}>
      {({ move = {} }) => (
        <Page
          title={`${label(move.kind)} of ${move.resource ?? move.node ?? environment}`}
          badges={<Status of={move.state} />}
          actions={
            move.kind === "drain" ? (
              move.state === "incomplete" && !move.resource && <Drain environment={environment} node={move.node} />
            ) : (
              <>
                {move.state === "incomplete" && (
                  <MoveEnvironment
                    kind={move.kind === "failback" ? "failback" : "failover"}
                    environment={environment}
                  />
                )}
                {move.evacuated && move.state !== "running" && (
                  <MoveEnvironment kind="failback" environment={environment} />
                )}
                <CancelMove move={move} />
              </>
            )
          }
        >
          {move.kind === "drain" && !move.resource && (
            <DrainMaintenance environment={environment} node={move.node} incomplete={move.state === "incomplete"} />
          )}
          <Text>
            {move.node && (
              <>
                Node <NodeLink id={move.node} />.{" "}
              </>
            )}
            Requested by {move.requested_by} at <Time at={move.started_at} />: {move.reason}
            {move.ended_at && ` (took ${duration(unix(move.ended_at) - unix(move.started_at))})`}
          </Text>
          <Panel
            title={`${move.groups?.filter((g) => g.state === "moved").length ?? 0} of ${move.groups?.length ?? 0} groups moved`}
          >
            <GroupMoves move={move} />
            <Hint>
              Downtime runs from the first failed probe, or from the moment that routers queue requests, until the route
              leads to the new instance.
            </Hint>
          </Panel>
        </Page>
      )}
    </Loaded>
  );
}
