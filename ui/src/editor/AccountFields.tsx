import { TextField } from "./fields";

const source = "A path on each node, or secret:NAME to generate it.";

/** The passwords of a database: Forestall's own, and that of the account for applications. */
export function AccountFields({ driver }: { driver: "postgres" | "mysql" | "redis" }) {
  return (
    <>
      <TextField field={`${driver}.password_file`} label="Password file" help={`For Forestall. ${source}`} />
      <TextField
        field={`${driver}.client_password_file`}
        label="Client password"
        help={`For applications. ${source}`}
      />
      {driver !== "redis" && (
        <TextField
          field={`${driver}.client_user`}
          label="Client account"
          placeholder="app"
          help="It gets a database of the same name."
        />
      )}
    </>
  );
}
