import type { Message } from "../api/client";

const list = (prefix: string, names?: string[]) => (names?.length ? ` ${prefix} ${names.join(", ")}` : "");

/** Describes a role and its limits. */
export const roleText = (role?: string, scope?: Message<"AccessScope">) =>
  scope?.roles
    ?.map((r) => `${r.role}${list("for groups", r.groups)}${list("in environments", r.environments)}`)
    .join("; ") ?? role;
