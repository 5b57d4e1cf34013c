import { Anchor } from "@mantine/core";
import { openDatacenter, selectedDatacenter } from "../api/datacenter";
import { Notice } from "./basics";

export function DatacenterNotice() {
  if (!selectedDatacenter) return null;
  return (
    <Notice tone="info">
      Showing datacenter <b>{selectedDatacenter}</b>. Actions apply there.{" "}
      <Anchor component="button" onClick={() => openDatacenter("", "/datacenters")}>
        Back to all datacenters
      </Anchor>
    </Notice>
  );
}
