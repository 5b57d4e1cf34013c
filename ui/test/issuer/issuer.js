import { once } from "node:events";
import Provider from "oidc-provider";

/** Starts an issuer on a loopback address. It accepts any password for the given users. */
export async function startIssuer(address, client, groupsByUser) {
  const provider = new Provider(`http://${address}`, {
    clients: [client],
    pkce: { required: () => true },
    claims: { email: ["email", "email_verified"], groups: ["groups"], profile: ["name"] },
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({
        sub,
        email: `${sub}@example.com`,
        email_verified: sub !== "unverified",
        groups: groupsByUser[sub],
      }),
    }),
  });
  const server = provider.listen(Number(address.split(":")[1]), "127.0.0.1");
  await once(server, "listening");
  return () => server.close().closeAllConnections();
}
