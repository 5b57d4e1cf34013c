import { Button } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { api, call } from "../api/client";
import { startOIDC } from "../api/oidc";
import { once } from "../api/queries";
import { Notice } from "../components/basics";

/** The sign-in button, if the cluster has an OIDC issuer. */
export function SingleSignOn() {
  const methods = useQuery({ queryKey: ["oidc"], queryFn: () => call(api.GET("/v1/oidc")), ...once });
  const start = useMutation({ mutationFn: startOIDC });
  if (!methods.data?.oidc) return null;
  return (
    <>
      <Button loading={start.isPending} onClick={() => start.mutate()}>
        Sign in with single sign-on
      </Button>
      {start.error && <Notice tone="bad">{start.error.message}</Notice>}
    </>
  );
}
